title: Two of five members have no copy, and are cut off with a third (F340, F164)
story: |
  n4 and n5 have lost their copies, and have not joined again. So n1 and n2 are most of the voters.
  They are cut off from the others, and serve on. An operator drops the database on the other side.
  The two without a copy take no part in that, so nobody is told that it is gone.
lasts: 90s
nodes: {count: 5, replication_factor: 5, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 3s, every: 300ms, until: 75s, writes: 0.5}
faults:
  - {wipe: databases, node: n4, at: 8s, back: 1s}
  - {wipe: databases, node: n5, at: 8s, back: 1s}
  - {hang: start, node: n4, at: {event: instance failed}, times: 1}
  - {hang: start, node: n5, at: {event: instance failed}, times: 1}
  - {partition: both, side: [n1, n2], at: 45s, for: 30s}
  - {drop: database, database: shop/orders, node: n3, at: 50s}
expect:
  - {never: database dropped}
