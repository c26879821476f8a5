title: A database with one replica is read (P80)
story: |
  Its node grants the lease by itself, so no read waits for it.
lasts: 10s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 20ms, writes: 0.0}
expect:
  - {slowest: 300ms}
  - {answered: all}
