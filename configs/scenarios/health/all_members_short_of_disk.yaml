title: A database wakes in the reserve when all disks are short (P37)
story: |
  The database hibernates, and then all three disks fall below their reserves. A write wakes it, and
  is rejected. Reads are answered on every node, also after the database has hibernated again.
seed: 1
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n1, at: 13s, writes: 1}
  - {database: myapp/users, node: n2, at: 15s, writes: 0}
  - {database: myapp/users, node: n3, at: 26s, writes: 0}
faults:
  - {fill: reserve, node: n1, at: 10s, for: 30s}
  - {fill: reserve, node: n2, at: 10s, for: 30s}
  - {fill: reserve, node: n3, at: 10s, for: 30s}
expect:
  - {failed: 1}
  - {error: storage-low}
  - {seen: sleep sealed, after: 15s, at: 26s}
