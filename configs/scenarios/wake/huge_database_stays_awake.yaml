title: A database whose wake would take too long stays awake until its slot is needed (R43)
story: |
  A database has grown to 1.2 GB without ever waking. Its wake would take longer than 8 s, so it stays
  awake for many hibernation timeouts. It hibernates only when another database needs its slot.
lasts: 55s
nodes: {count: 3, replication_factor: 3, max_databases: 1, hibernation_timeout: 1s, megabytes: 1200}
workload:
  - {database: myapp/huge, at: 4s, writes: 1}
  - {database: myapp/other, at: 45s, writes: 1}
expect:
  - {never: sleep committed, at: 44s}
  - {seen: eviction requested, database: myapp/huge}
  - {state: hibernating, database: myapp/huge, at: 54s}
  - {answered: all}
