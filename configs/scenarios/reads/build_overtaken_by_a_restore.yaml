title: A file that was built for one generation does not become that of the next (P34)
story: |
  A read has n3 build the file of a restored database, which takes long on its slow disk. Meanwhile
  the read's worker dies, and the restore is undone. The finished file is discarded, and the next
  read sees all rows again.
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 4s, every: 100ms, until: 6s, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, writes: 0, cold: true}
  - {database: myapp/users, node: n3, at: 23s, writes: 0, cold: true}
faults:
  - {restore: earlier, times: 5, database: myapp/users, node: n1, at: 12s}
  - {slow: disk, node: n3, at: 14900ms, for: 130ms, factor: 100}
  - {kill: worker, node: n3, at: 15030ms}
  - {restore: undo, database: myapp/users, node: n1, at: 15100ms}
expect:
  - {seen: reconfigured, times: 2}
  - {cold: 1}
  - {never: woken, after: 5s, at: 24s}
lasts: 25s
