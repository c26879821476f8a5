title: A node that joins gets its share of the hibernating replicas
story: |
  Three nodes have eight replicas each when n4 and n5 join. Nothing moves while n5 is down. Once all
  have been up for a while, replicas move one at a time, until no two nodes differ by more than two.
lasts: 80s
nodes:
  count: 5
  late: [n4, n5]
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
  - {start: node, node: n5, at: 12s}
  - {crash: machine, node: n5, at: 15s, back: 20s}
expect:
  - {never: move begun, at: 44s}
  - {seen: move begun, at: 60s, times: 8}
  - {seen: move begun, at: 80s, times: 8}
  - {never: woken, at: 80s}
