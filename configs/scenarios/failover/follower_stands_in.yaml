title: The leader's node hangs while its rqlited still leads, and a follower stands in
story: |
  The node process of n1 is stopped just after a write, and its gateway stops serving. Its rqlited
  keeps leading, because n3 is short of disk, and only a healthy majority would take over (P82). So
  no gateway responds as the leader. After half a second n2 runs the queries on its own replica. That
  lags, so n2 waits for it before each read and each batch.
seed: 4
lasts: 18s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 10s, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/users, node: n1, at: 4900ms, writes: 1}
  - {database: myapp/users, node: n2, at: 11s, until: 13s, every: 20ms, queries: 2, writes: 0.7}
  - {database: myapp/users, node: n3, at: 11s, until: 13s, every: 20ms, queries: 2, writes: 0.7}
faults:
  - {fill: reserve, node: n3, at: 4500ms, for: 1m}
  - {pause: node, node: n1, at: 5s, for: 1m}
expect:
  - {never: election started, after: 5s}
  - {answered: all}
  - {slowest: 1s}
  - {acknowledged: 200, database: myapp/users}
