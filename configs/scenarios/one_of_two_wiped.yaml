title: One of two nodes loses its disk while the other is down (F33, P61)
story: |
  Of two nodes the second one loses its disk, and comes back while the first is without power. It
  remembers nothing, and there is nobody who could tell: it waits, and creates nothing. When the
  first returns, which remembers everything, both go on at once.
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
  - {error: this node still waits for the directories of a majority, database: myapp/orders}
  - {never: database created, database: myapp/orders, at: 30s}
  - {seen: database created, database: myapp/orders, times: 1}
  - {failed: 1, database: myapp/orders}
