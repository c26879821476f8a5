title: A member that has missed a generation's first wake does not serve its origin (P35)
story: |
  n3 has the file of a restored database. While it is cut off, the others wake the database and
  write. Its reads get no result, and those that arrive when the network is back find that the
  others have promised a later epoch.
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 4s, every: 100ms, until: 6s, writes: 1}
  - {database: myapp/users, node: n3, at: 14s, writes: 0, cold: true}
  - {database: myapp/users, at: 17s, writes: 1, queries: 10}
  - {database: myapp/users, node: n3, at: 18s, every: 50ms, until: 19s, writes: 0, cold: true}
  - {database: myapp/users, node: n3, at: 20001ms, queries: 5, writes: 0, cold: true}
faults:
  - {restore: earlier, times: 5, database: myapp/users, node: n1, at: 12s}
  - {partition: both, at: 16s, node: n3, for: 4s}
expect:
  - {cold: 1}
  - {never: woken, after: 5s, at: 17s}
lasts: 30s
