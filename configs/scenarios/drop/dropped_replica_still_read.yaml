title: A database is dropped while a machine with its sealed copy is cut off
story: |
  The database hibernates. n3 is cut off with its clients, which accept data up to 15 seconds old,
  and misses the drop. They get stale results until the copy is too old, and then none. When n3 is
  back, its replica is given up.
seed: 12
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, until: 30s, every: 100ms, writes: 0, max_stale: 15s}
faults:
  - {partition: both, node: n3, at: 14s, for: 25s}
  - {drop: database, database: myapp/users, node: n1, at: 15s}
expect:
  - {seen: database dropped, after: 15s, at: 20s}
  - {stale: 90}
  - {seen: wakeup request received, node: n3, after: 24s, at: 30s}
  - {seen: replica dropped, node: n3, after: 39s}
final_clients: [n1]
