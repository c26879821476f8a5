title: A node gets leaders only well after it has recovered
story: |
  n1 leads three databases, while the disk of n3 is below its reserve. Nothing is handed over until
  the probation of n3 has ended, and rebalance_after has passed.
lasts: 70s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 3000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, writes: 1}
faults:
  - {fill: reserve, node: n3, at: 6s, for: 6s}
expect:
  - {never: handover begun, at: 25s}
  - {spread: 0}
