title: The uncommitted end of a log never becomes history (H1)
story: |
  The leader is cut off with a write in its log, and the others commit different writes at the same
  index. The database is dropped before it learns that. Its history keeps the tail as provisional.
lasts: 45s
nodes: {count: 3, replication_factor: 3, leader: n1, hibernation_timeout: 20s, health_interval: 2s}
workload:
  - {database: myapp/users, node: n1, at: 5s, until: 11s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 13s, until: 15s, every: 100ms, writes: 1}
faults:
  - {partition: both, side: [n1], at: 10050ms, for: 25s}
  - {drop: database, database: myapp/users, node: n2, at: 22s}
expect:
  - {seen: replica dropped, node: n1, after: 35s}
