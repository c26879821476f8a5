title: A database is restored while its leader is cut off (H5)
story: |
  The leader n2 still serves reads for a moment. The successor is published only when its lease has
  expired.
seed: 4
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 28s, writes: 0.5}
  - {database: shop/orders, node: n2, at: 3s, every: 20ms, until: 28s, writes: 0}
faults:
  - {restore: earlier, times: 20, database: shop/orders, node: n1, at: 14s}
  - {partition: both, node: n2, side: [n2], at: 14002ms, for: 8s}
expect:
  - {seen: reconfigured, after: 16s, at: 20s}
  - {seen: generation begun, node: n2, after: 22s, at: 26s}
