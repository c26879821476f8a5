title: One of two nodes loses its disk while the other is down (P61)
story: |
  The second of two nodes restarts with an empty disk while the first is down. It has no directory
  and no peer to sync with, so it waits and creates nothing. When the first returns, both continue
  at once.
seed: 33
lasts: 45s
nodes: {count: 2, replication_factor: 1, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/orders, node: n2, at: 16s}
  - {database: myapp/orders, node: n2, at: 36s, until: 37s, every: 100ms, writes: 1}
faults:
  - {crash: machine, node: n1, at: 13s, back: 17s}
  - {wipe: disk, node: n2, at: 14s, back: 1s}
expect:
  - {error: this node is still syncing with a majority, database: myapp/orders}
  - {never: database created, database: myapp/orders, at: 30s}
  - {seen: database created, database: myapp/orders, times: 1}
  - {failed: 1, database: myapp/orders}
