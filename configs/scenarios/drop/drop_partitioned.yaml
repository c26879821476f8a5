title: A database is dropped while its leader is cut off (R8)
story: |
  The leader n3 is cut off with its clients, and still serves reads for a moment. An operator drops
  the database on n1. n1 and n2 prepare the drop and wait until n3's lease has expired. Only then is
  the drop confirmed, and clients create a new database of that name. When n3 is back, its replica
  is given up.
seed: 3
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, leader: n3}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 35s, writes: 0.5}
  - {database: shop/orders, node: n3, at: 3s, every: 20ms, until: 35s, writes: 0.3}
faults:
  - {partition: both, node: n3, side: [n3], at: 10s, for: 10s}
  - {drop: database, database: shop/orders, node: n1, at: 10001ms}
expect:
  - {seen: election started, node: n3, at: 3s}
  - {seen: database dropped, after: 10s, at: 13s}
  - {seen: database created, after: 10s, at: 14s}
  - {seen: replica dropped, node: n3, after: 20s, at: 23s}
