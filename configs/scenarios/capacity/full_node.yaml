title: A full node lets requests wait for a slot, and then gives the reason
story: |
  A node may keep one database awake. While that is in use, a request for a second one waits, and is
  rejected with the reason when its time is over. Nothing is created meanwhile. A later one gets the
  slot when the first database is no longer used.
seed: 63
lasts: 35s
nodes: {max_databases: 1, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, until: 26s, every: 500ms, writes: 1}
  - {database: myapp/orders, at: 1s, writes: 1}
  - {database: myapp/orders, at: 24s, writes: 1}
expect:
  - {error: max-databases, database: myapp/orders}
  - {failed: 1, database: myapp/orders}
  - {processes: 1, at: 4s}
  - {state: absent, database: myapp/orders, at: 4s}
  - {answered: all, database: myapp/users}
  - {state: active, database: myapp/orders, at: 30s}
