title: A node with one slot gets one busy replica
story: |
  Five databases are in use, and six hibernate, when n4 joins with max_databases: 1. One awake
  replica moves there. After that no move is even requested, because no further replica could run.
lasts: 70s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  rebalance_after: 8s
  late: [n4]
  own: [{node: n4, max_databases: 1}]
workload:
  - {database: shop/t0, node: n1, at: 3000ms, every: 700ms, until: 60s, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, every: 700ms, until: 60s, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, every: 700ms, until: 60s, writes: 1}
  - {database: shop/t3, node: n1, at: 3900ms, every: 700ms, until: 60s, writes: 1}
  - {database: shop/t4, node: n2, at: 4200ms, every: 700ms, until: 60s, writes: 1}
  - {database: shop/brief, among: 6, node: n1, at: 30s, every: 100ms, until: 32s, writes: 1}
faults:
  - {start: node, node: n4, at: 8s}
expect:
  - {seen: copy complete, node: n4, times: 1, at: 60s}
  - {never: move requested, after: 28s, at: 60s}
  - {never: move begun, after: 28s, at: 60s}
  - {answered: all, within: 2s}
