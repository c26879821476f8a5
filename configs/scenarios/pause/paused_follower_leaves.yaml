title: A follower loses sight of its paused leader, which goes on serving reads (P80)
story: |
  n3 continues, and orders n2 to do the same. That order does not come from the leader, so n2 waits
  until its promise has ended.
lasts: 18s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 14s, every: 50ms, writes: 0.0}
faults:
  - {partition: both, node: n1, source: n3, at: 6500ms, for: 8s}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {answered: all}
