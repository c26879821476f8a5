title: A node that is full says so, and creates no more than it may (F6, F49)
story: |
  A node may hold one database awake. While it does, and while one is being created, a second one is
  refused with the reason; when the first sleeps there is room.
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
