title: A drop is cut short, and clients go on with the database (F165)
story: |
  An operator drops a database on n1. n1 withdraws it, and at this moment loses its network: nobody else has heard of
  the drop. n2 and n3 serve their clients all the time. When n1 comes back, it is too late to begin the drop again. It
  learns that they never withdrew the database, and takes it up again. The operator is told so. No row is lost.
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 100ms, until: 45s, writes: 0.5}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, side: [n1], at: {event: Terminate}, for: 7500ms}
expect:
  - {state: dropping, database: shop/orders, node: n1, at: 17s}
  - {state: active, database: shop/orders, node: n2, at: 17s}
  - {seen: not dropped after all, after: 17s, at: 25s}
  - {never: database dropped}
  - {answered: all}
