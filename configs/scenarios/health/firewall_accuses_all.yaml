title: A node that reaches nobody blames itself
story: |
  n3's firewall blocks its outgoing Raft connections, so it reports both other nodes as unreachable.
  Only n3 becomes unhealthy. Its replica stops serving, delays no sleep, and the others serve
  its clients without a delay. No node is free, so it keeps its data, and serves again later.
seed: 1
lasts: 80s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, replace_after: 10s, leader: n1}
workload:
  - {database: myapp/asleep, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n1, at: 3s, until: 20s, every: 500ms, writes: 1}
  - {database: myapp/asleep, node: n3, at: 30s, writes: 1}
  - {database: myapp/users, node: n3, at: 70s, writes: 1}
faults:
  - {firewall: out, node: n3, at: 12s, for: 45s}
expect:
  - {seen: node unhealthy, node: n3, times: 1}
  - {state: waking, node: n3, database: myapp/users, at: 19s}
  - {seen: hibernated, database: myapp/users, at: 25s}
  - {processes: 0, at: 55s}
  - {answered: all}
  - {slowest: 2s}
  - {never: copy begun}
  - {seen: woken, node: n3, database: myapp/users, after: 70s}
