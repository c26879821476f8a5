title: A large database stays awake in proportion to its size, unless its slot is needed (R43)
story: |
  A database has grown to 400 MB without ever waking. A wake would copy all of that, so it stays
  awake for many hibernation timeouts. It hibernates early only when another database needs its slot.
lasts: 55s
nodes: {count: 3, replication_factor: 3, max_databases: 1, hibernation_timeout: 1s, megabytes: 400}
workload:
  - {database: myapp/huge, at: 4s, writes: 1}
  - {database: myapp/other, at: 45s, writes: 1}
expect:
  - {never: sleep committed, at: 44s}
  - {seen: eviction requested, database: myapp/huge}
  - {state: hibernating, database: myapp/huge, at: 50s}
  - {answered: all}
