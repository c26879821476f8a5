title: Databases that are awake only briefly keep their leaders
story: |
  The cluster has long been healthy. n1 leads three databases, which hibernate before they have been
  awake for rebalance_after.
lasts: 45s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 8s
  rebalance_after: 15s
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 20000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 20300ms, writes: 1}
  - {database: shop/t2, node: n3, at: 20600ms, writes: 1}
expect:
  - {never: handover begun}
  - {processes: 0}
