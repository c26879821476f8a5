title: The file of a forgotten generation is not read, although it has the same seal (P34, P68)
story: |
  n2 and n3 are cut off from the others while they restore the database, and n2 builds its file. Then
  both lose their stores, so that no node knows of the restore. The recovery continues from the log
  of n1, and its seal has the epoch and the index that the restore had.
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s, late: [n4, n5]}
workload:
  - {database: myapp/users, at: 4s, every: 100ms, until: 6s, writes: 1}
  - {database: myapp/users, node: n2, at: 19s, writes: 0, cold: true}
  - {database: myapp/users, node: n2, at: 42s, writes: 0, cold: true}
faults:
  - {start: node, node: n4, at: 7s}
  - {start: node, node: n5, at: 7s}
  - {partition: both, side: [n2, n3], at: 12s, for: 10s}
  - {restore: earlier, times: 5, database: myapp/users, node: n2, at: 16s}
  - {wipe: store, node: n2, at: 20s, back: 3s}
  - {wipe: store, node: n3, at: 20s, back: 3s}
  - {recover: database, database: myapp/users, node: n1, at: 36s}
expect:
  - {seen: recovered}
  - {cold: 2}
lasts: 45s
