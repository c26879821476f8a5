title: Another member finishes a drop whose coordinator has died (R8)
story: |
  All three members have prepared a drop when its coordinator n1 loses power. The drop cannot be
  undone, because n1 may have announced it. So another member finishes it, and the waiting clients
  get a new database.
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 100ms, until: 35s, writes: 0.5}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {crash: machine, node: n1, at: {event: Terminate, after: 2ms}, back: 20s}
expect:
  - {seen: database dropped, after: 10s, at: 20s}
  - {seen: database created, after: 12s, at: 25s}
  - {never: drop aborted}
