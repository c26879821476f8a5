title: A node that joins takes replicas only from its own zone
story: |
  Each database has a replica in each of three zones. n4 joins the zone of n1, so only n1 gives up
  replicas, although n2 and n3 have more in the end.
lasts: 45s
nodes:
  count: 4
  late: [n4]
  zones: [a, b, c]
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 2s
  rebalance_after: 10s
workload:
  - {database: shop/t0, node: n1, at: 3000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 3500ms, writes: 1}
  - {database: shop/t2, node: n3, at: 4000ms, writes: 1}
  - {database: shop/t3, node: n1, at: 4500ms, writes: 1}
  - {database: shop/t4, node: n2, at: 5000ms, writes: 1}
  - {database: shop/t5, node: n3, at: 5500ms, writes: 1}
  - {database: shop/t6, node: n1, at: 6000ms, writes: 1}
  - {database: shop/t7, node: n2, at: 6500ms, writes: 1}
faults:
  - {start: node, node: n4, at: 12s}
expect:
  - {seen: move begun, at: 45s, times: 3}
  - {seen: replaced here, node: n1, at: 45s, times: 3}
