title: Unused databases do not move, although they are awake
story: |
  Three large databases stay awake, because their wakes would be costly. A node that lags keeps its
  databases awake in the same way. n4 joins, but no move would take any work off the others.
lasts: 40s
nodes:
  count: 4
  late: [n4]
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 4s
  rebalance_after: 10s
  megabytes: 100
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 3000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, writes: 1}
faults:
  - {start: node, node: n4, at: 8s}
expect:
  - {processes: 9}
  - {never: handover begun}
  - {never: candidate nominated}
