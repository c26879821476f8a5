title: A restored database and its fork are read without a wake, and show their origins (P34)
story: |
  The members' sealed files have rows that the restore takes back, so they build new ones.
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 4s, every: 100ms, until: 6s, writes: 1}
  - {database: myapp/users, node: n1, at: 14s, writes: 0, cold: true}
  - {database: myapp/users, node: n2, at: 14s, writes: 0, cold: true}
  - {database: myapp/try, node: n1, at: 18s, writes: 0, cold: true}
  - {database: myapp/try, node: n4, at: 18s, writes: 0, cold: true}
faults:
  - {restore: earlier, times: 5, database: myapp/users, node: n1, at: 12s}
  - {fork: database, database: myapp/users, into: myapp/try, at: 16s, for: 0}
expect:
  - {cold: 4}
  - {never: woken, after: 5s, at: 20s}
  - {answered: all}
lasts: 21s
