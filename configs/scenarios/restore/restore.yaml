title: A database is restored while clients write, and the restore is undone (H4, H5)
story: |
  An operator on n4, which is no member, takes back the last 20 writes. The same order is repeated
  on n2 with the same key, and changes nothing. Then the operator goes to the position that undoes
  the restore. No client gets an error, and each read shows exactly the rows of its generation.
lasts: 25s
nodes: {count: 4, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 22s, writes: 0.5}
  - {database: shop/orders, node: n4, at: 3s, every: 100ms, until: 22s, writes: 0.3, strong: true}
faults:
  - {restore: earlier, times: 20, key: first, database: shop/orders, node: n4, at: 10s}
  - {restore: earlier, key: first, database: shop/orders, node: n2, at: 13s}
  - {restore: undo, database: shop/orders, node: n3, at: 16s}
expect:
  - {seen: reconfigured, after: 10s, at: 11s}
  - {never: reconfigured, after: 11s, at: 15s}
  - {seen: reconfigured, after: 16s, at: 17s}
  - {failed: 0}
