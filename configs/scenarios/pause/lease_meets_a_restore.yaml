title: A database is restored while a worker with a lease is stopped (P80)
story: |
  Its node responds to the fence only when that lease has ended.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1, workers: 2}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 3s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 20ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 7050ms, writes: 1.0}
faults:
  - {pause: worker, node: n1, at: 7s, for: 1s}
  - {restore: earlier, database: shop/orders, node: n2, at: 7001ms}
expect:
  - {seen: reconfigured, after: 7150ms, times: 1}
