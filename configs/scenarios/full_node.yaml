title: A full node rejects new databases and gives the reason (F6, F49)
story: |
  A node may keep one database awake. While one is awake or being created, a second is rejected with
  the reason. There is room again when the first hibernates.
seed: 63
lasts: 25s
nodes: {max_databases: 1, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/orders, at: 1001ms, writes: 1}
  - {database: myapp/orders, at: 3s, writes: 1}
  - {database: myapp/orders, at: 15s, writes: 1}
expect:
  - {error: max-databases, database: myapp/orders}
  - {failed: 2, database: myapp/orders}
  - {processes: 1, at: 4s}
  - {answered: all, database: myapp/users}
  - {state: active, database: myapp/orders, at: 17s}
