title: A drop fails while one member's disk is full
story: |
  n3 cannot start its rqlited for lack of space, and reports that it has no replica. n1 prepares a
  drop and is cut off. n3 has space again and serves with n2. When n1 returns, it first reaches only
  n2. It waits for n3's response despite the earlier report, and learns that the drop has failed.
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 100ms, until: 35s, writes: 0.5}
faults:
  - {fail: start, cause: disk, times: 3, node: n3, at: 7s}
  - {kill: rqlited, node: n3, database: shop/orders, at: 8s}
  - {drop: database, database: shop/orders, node: n1, at: 9s}
  - {partition: both, node: n1, side: [n1], at: {event: Terminate}, for: 9s}
  - {partition: both, node: n3, side: [n3], at: 18s, for: 8s}
expect:
  - {never: database dropped}
  - {seen: woken, node: n1, after: 26s, at: 38s}
