title: Data of a dropped database is found on an old disk (R51)
story: |
  n1 restarts with an empty store, which has no record of a database whose data is still on its
  disk. That database has been dropped meanwhile, as n1 learns from its peers. An hour later the
  data is given up.
lasts: 65m
nodes: {count: 4, replication_factor: 3}
workload:
  - {database: shop/orders, at: 20s, writes: 1.0}
faults:
  - {wipe: store, node: n1, at: 30s, back: 60s}
  - {drop: database, database: shop/orders, node: n4, at: 75s}
expect:
  - {seen: database dropped, at: 85s}
  - {seen: old data set aside, node: n1, after: 60m, times: 1}
final_clients: [nobody]
