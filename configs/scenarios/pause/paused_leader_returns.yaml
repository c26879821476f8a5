title: A write reaches a paused leader that the others have replaced meanwhile
story: |
  It steps down when it meets the later term, and does not disturb the new leader.
lasts: 18s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 7100ms, until: 15s, every: 500ms, writes: 1.0}
  - {database: shop/orders, node: n1, at: 13001ms, writes: 1.0}
faults:
  - {partition: both, node: n1, at: 7s, for: 6s}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {answered: all}
