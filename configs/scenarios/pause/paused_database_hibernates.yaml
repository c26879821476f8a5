title: A paused database hibernates
story: |
  It is resumed for the strong read before the seal, and stops cleanly.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 6s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {never: sleep vetoed}
  - {seen: sleep sealed, times: 1}
  - {processes: 0, at: 13s}
