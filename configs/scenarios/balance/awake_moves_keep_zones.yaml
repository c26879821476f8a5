title: Awake replicas move one at a time, and only within their zone
story: |
  n4 joins the zone of n1, so only n1 gives up replicas. The first copy is slow, and the second one
  waits for it.
lasts: 60s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
  late: [n4]
  zones: [a, b, c]
workload:
  - {database: shop/t0, node: n1, at: 3000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, writes: 1}
  - {database: shop/t3, node: n1, at: 3900ms, writes: 1}
  - {database: shop/t4, node: n2, at: 4200ms, writes: 1}
  - {database: shop/t5, node: n3, at: 4500ms, writes: 1}
faults:
  - {start: node, node: n4, at: 8s}
  - {slow: start, node: n4, at: 12s, for: 10s}
expect:
  - {seen: move requested, at: 31s, times: 1}
  - {seen: move requested, times: 2}
  - {seen: replaced here, node: n1, times: 2}
