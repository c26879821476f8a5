title: A paused leader is cut off together with one of its four followers (P80)
story: |
  That follower goes on vouching for it, while the other three elect a leader and take a write.
lasts: 16s
nodes: {count: 5, replication_factor: 5, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 12s, every: 200ms, writes: 0.0}
  - {database: shop/orders, node: n3, at: 7100ms, writes: 1.0}
faults:
  - {partition: both, side: [n1, n2], at: 7s, for: 6s}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {acknowledged: 2}
