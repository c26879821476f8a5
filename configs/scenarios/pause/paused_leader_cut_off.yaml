title: A paused leader is cut off, and the others elect another (P80)
story: |
  Its lease expires, so its reads end before they could miss the new write.
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 12s, every: 200ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 7100ms, writes: 1.0}
faults:
  - {partition: both, node: n1, at: 7s, for: 6s}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {acknowledged: 2}
