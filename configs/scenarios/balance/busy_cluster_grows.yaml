title: Awake replicas and leaders spread over two new nodes
story: |
  Eight databases are in use on three nodes, and n1 leads them all, when n4 and n5 join. Replicas
  and leaders move until the nodes are about even, and then stay. No query fails.
lasts: 80s
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
  late: [n4, n5]
workload:
  - {database: shop/t0, node: n1, at: 3000ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t1, node: n2, at: 3300ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t2, node: n3, at: 3600ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t3, node: n1, at: 3900ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t4, node: n2, at: 4200ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t5, node: n3, at: 4500ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t6, node: n1, at: 4800ms, every: 700ms, until: 50s, writes: 0.5}
  - {database: shop/t7, node: n2, at: 5100ms, every: 700ms, until: 50s, writes: 0.5}
faults:
  - {start: node, node: n4, at: 8s}
  - {start: node, node: n5, at: 8s}
expect:
  - {spread: 2, at: 55s}
  - {never: move requested, after: 55s}
  - {never: handover begun, after: 55s}
  - {never: handover cancelled}
  - {answered: all, within: 1s}
