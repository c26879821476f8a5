title: A node that has restarted gets its share of the leaders
story: |
  n1 leads four databases, and loses them all in a crash. Once it has been back for a while, it
  leads again. One node then leads two databases, and keeps both.
lasts: 65s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 3000ms, every: 1s, until: 40s, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, every: 1s, until: 40s, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, every: 1s, until: 40s, writes: 1}
  - {database: shop/t3, node: n1, at: 3900ms, every: 1s, until: 40s, writes: 1}
faults:
  - {crash: machine, node: n1, at: 7s, back: 6s}
expect:
  - {never: handover begun, at: 23s}
  - {spread: 1, at: 40s}
  - {never: handover begun, after: 40s}
  - {answered: all, after: 23s, within: 1s}
