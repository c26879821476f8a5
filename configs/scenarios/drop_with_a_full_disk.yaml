title: A drop fails while one member has no room on its disk (F336, F165)
story: |
  n3 cannot start its rqlited for lack of room, and says that it has no copy. An operator drops the
  database on n1, which withdraws it and is cut off. n3 has room again, and serves with n2. When n1
  is back, it hears only n2 at first. It waits for the word of n3, whatever that has said before, and
  learns that the drop came to nothing.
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
