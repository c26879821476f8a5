title: Two nodes get a query for a new name, a few milliseconds apart
story: |
  n2's query is first. n1's arrives while n1's offer for that creation is in flight, so it waits for
  the same attempt. n1 used to begin a higher one, which voided the offers: the creation was
  aborted, and both clients waited for more than five seconds.
seed: 1
lasts: 20s
nodes: {count: 2, replication_factor: 2}
workload:
  - {database: shop/d0, at: 12755ms, node: n2, writes: 1.0}
  - {database: shop/d0, at: 12762ms, node: n1, writes: 1.0}
expect:
  - {acknowledged: 2, database: shop/d0}
  - {slowest: 2s}
