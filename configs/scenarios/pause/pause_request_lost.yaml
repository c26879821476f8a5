title: A follower is cut off when its leader pauses
story: |
  It runs on alone. Its pre-votes fail, because the other follower reaches the leader's node. The
  leader repeats the request with each heartbeat.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
faults:
  - {partition: both, node: n1, source: n3, at: {event: ProcessPaused}, for: 6s}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {never: resumed}
