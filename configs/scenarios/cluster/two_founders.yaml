title: Two clusters on one network stay separate (P60)
story: |
  Two clusters of three nodes were given the same network key by mistake. Each rejects the other's
  heartbeats, and logs that once. Each creates its own database of the same name, and no record
  crosses over.
seed: 19
lasts: 15s
nodes: {count: 6, founders: 2, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 4s, until: 5s, every: 50ms, writes: 1}
expect:
  - {seen: heartbeat refused, times: 18}
  - {seen: database created, database: myapp/users, times: 2}
  - {starts: 6, database: myapp/users}
  - {answered: all}
