title: The nodes of both followers stall for two seconds while a client reads
story: |
  The leader repeats its request, and the reads wait. Nothing is resumed.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 10s, every: 50ms, writes: 0.0}
  - {database: shop/orders, node: n1, at: 7100ms, writes: 0.0, strong: true}
faults:
  - {pause: node, node: n2, at: 7s, for: 2s}
  - {pause: node, node: n3, at: 7s, for: 2s}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {never: resumed}
  - {never: election started, after: 3s}
  - {answered: all}
