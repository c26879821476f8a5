title: A database is dropped while a machine with its sealed copy is cut off
story: |
  The database hibernates. n3 is cut off with its clients, and misses the drop. No majority
  confirms its sealed copy, so they read nothing. When n3 is back, its replica is given up.
seed: 12
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, until: 30s, every: 100ms, writes: 0, cold: true}
faults:
  - {partition: both, node: n3, at: 14s, for: 25s}
  - {drop: database, database: myapp/users, node: n1, at: 15s}
expect:
  - {seen: database dropped, after: 15s, at: 20s}
  - {cold: 0}
  - {seen: replica dropped, node: n3, after: 39s}
final_clients: [n1]
