title: A partition uses up attempt numbers that the others do not know (P10)
story: |
  n1 and n2 are cut off, and clients of n2 keep trying to create a name. n2 has promised it to n1's
  fortieth attempt when n1 dies. A rejection includes the number to beat, so after the network heals
  the next attempt succeeds.
seed: 10
lasts: 24s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: shop/orders, node: n2, at: 9s, until: 11s, every: 50ms, writes: 1}
  - {database: shop/orders, node: n3, at: 17s, writes: 1}
faults:
  - {partition: both, node: n1, side: [n1, n2], at: 5s, for: 7s}
  - {crash: machine, node: n1, at: 11500ms, back: never}
expect:
  - {seen: creation superseded}
  - {seen: database created, database: shop/orders, times: 1}
  - {acknowledged: 1, database: shop/orders}
