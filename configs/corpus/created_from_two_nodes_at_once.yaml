title: Two clients ask for a new name, on two nodes, a few milliseconds apart (F3)
story: |
  n2's client is first. n1's comes while its node's offer for that creation is on its way, so it
  waits for the same attempt. When it began a higher one, the offers that the birth was made of were
  void: the members gave the birth up, and both clients waited for more than five seconds.
seed: 1
lasts: 20s
nodes: {count: 2, replication_factor: 2}
workload:
  - {database: shop/d0, at: 12755ms, node: n2, writes: 1.0}
  - {database: shop/d0, at: 12762ms, node: n1, writes: 1.0}
expect:
  - {acknowledged: 2, database: shop/d0}
  - {slowest: 2s}
