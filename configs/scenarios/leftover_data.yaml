title: Data of a database that was dropped meanwhile is found on an old disk (F80, R51)
story: |
  n1 loses power, and comes back with an older copy of its store: it has never heard of the database whose data is
  still on its disk. Meanwhile an operator has dropped this database. n1 asks the others, and learns that. An hour later
  the data goes to the trash.
lasts: 65m
nodes: {count: 4, replication_factor: 3}
workload:
  - {database: shop/orders, at: 20s, writes: 1.0}
faults:
  - {backup: disk, node: n1, at: 15s}
  - {rollback: store, node: n1, at: 30s, back: 60s}
  - {drop: database, database: shop/orders, node: n4, at: 75s}
expect:
  - {seen: database dropped, at: 85s}
  - {seen: old data set aside, node: n1, after: 60m, times: 1}
final_clients: [nobody]
