title: A drop fails, and much later a member dies
story: |
  n1 prepares a drop and is cut off before any peer learns of it, so the drop fails. n2 and n3 keep
  serving, and write a record that ends the drop. Then n3 dies and is retired. Only n3 knew that it
  had never prepared the drop, but when n1 returns, the record shows the outcome.
lasts: 80s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 200ms, until: 38s, writes: 0.5}
  - {database: shop/orders, node: n2, at: 75s}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, side: [n1], at: {event: Terminate}, for: 35s}
  - {crash: machine, node: n3, at: 40s, back: never}
  - {retire: node, node: n2, source: n3, at: 50s}
expect:
  - {state: dropping, database: shop/orders, node: n1, at: 42s}
  - {state: active, database: shop/orders, node: n1, at: 76s}
  - {never: database dropped}
