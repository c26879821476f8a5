title: A restore aborts a drop that only its coordinator has prepared (H4)
story: |
  n1 prepares a drop and is cut off. The others restore the database. When n1 returns, the
  successor's record aborts its drop, and it continues in the new generation.
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: shop/orders, at: 2s, every: 200ms, until: 4s, writes: 1}
  - {database: shop/orders, node: n1, at: 23s, writes: 1}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 5s}
  - {partition: both, node: n1, side: [n1], at: {event: Terminate}, for: 15s}
  - {restore: earlier, times: 2, database: shop/orders, node: n2, at: 10s}
expect:
  - {never: database dropped}
  - {seen: generation begun, node: n1, after: 20s, at: 23s}
  - {answered: all}
