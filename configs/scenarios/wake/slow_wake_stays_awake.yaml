title: A database stays awake in proportion to its last wake
story: |
  The first wake of a large database spends 4 s on restoring the snapshot. So it stays awake for four
  hibernation timeouts, and a client that returns after three finds it awake. The second wake is
  quick, and the database hibernates after one timeout again.
lasts: 55s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, megabytes: 500}
workload:
  - {database: myapp/users, at: 4s, writes: 1}
  - {database: myapp/users, at: 15s, writes: 1}
  - {database: myapp/users, at: 29s, writes: 1}
  - {database: myapp/users, at: 47s, writes: 1}
faults:
  - {slow: start, node: all, at: 14s, for: 4s}
expect:
  - {state: hibernating, database: myapp/users, at: 14s}
  - {never: sleep committed, after: 15s, at: 40s}
  - {state: hibernating, database: myapp/users, at: 46s}
  - {state: hibernating, database: myapp/users, at: 54s}
  - {answered: all}
