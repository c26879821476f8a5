title: One of three does not stop cleanly, and the sleep is not sealed (P34)
story: |
  All three members stop for the commit, but n2's rqlited dies just before its WAL checkpoint. The
  database hibernates without a seal. It wakes with every acknowledged write, and its next sleep is
  sealed.
seed: 76
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 20s, until: 21s, every: 50ms, writes: 1}
faults:
  - {kill: rqlited, node: n2, at: {event: Snapshot}}
expect:
  - {state: hibernating, database: myapp/users, at: 19s}
  - {never: sleep sealed, at: 19s}
  - {seen: sleep sealed, after: 20s, times: 1}
  - {answered: all}
  - {acknowledged: 40, database: myapp/users}
