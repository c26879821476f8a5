title: Two of three members are lost, and an operator recovers the database (P68)
story: |
  A recovery is rejected while the dead members are not retired. Afterwards the database continues
  from the log of n1, on new members, in generation 1001.
lasts: 35s
nodes: {count: 5, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 9s, writes: 0.7}
  - {database: shop/orders, node: n4, at: 25s, every: 200ms, until: 30s}
faults:
  - {crash: machine, node: n2, at: 8s, back: never}
  - {crash: machine, node: n3, at: 8s, back: never}
  - {recover: database, database: shop/orders, node: n4, at: 14s}
  - {retire: node, source: n2, node: n1, at: 16s}
  - {retire: node, source: n3, node: n1, at: 16s}
  - {recover: database, database: shop/orders, node: n4, at: 20s}
  - {recover: database, database: shop/orders, node: n5, at: 20s}
expect:
  - {never: store rolled back}
  - {never: fenced, at: 20s}
  - {seen: recovered, after: 20s, at: 24s}
  - {seen: woken, node: n5, after: 20s, at: 29s}
