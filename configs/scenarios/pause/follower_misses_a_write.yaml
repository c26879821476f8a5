title: A follower is cut off during the last write before a pause (P81)
story: |
  The leader is paused without it. No client comes again. When the follower's node is back, the
  leader is resumed for as long as it takes to send the write.
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 7100ms, writes: 1.0}
faults:
  - {partition: both, node: n3, at: 7s, for: 5s}
expect:
  - {paused: 1, node: n1, at: 11s}
  - {paused: 1, node: n1, at: 19s}
  - {never: election started, after: 3s}
  - {answered: all}
