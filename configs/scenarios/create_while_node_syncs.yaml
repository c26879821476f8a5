title: A name is asked for while a node that is needed still joins (P10, P61)
story: |
  Three replicas are wanted, and the third node has just started, while the second one is cut off
  for a moment: the third listens until it has merged the directories of both others. It can neither
  deny the name nor offer a place, and says so. The coordinator does not refuse the client at once;
  it asks all again, until the third can answer, and the client gets its database.
seed: 21
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, late: [n3]}
workload:
  - {database: shop/orders, node: n1, at: 18800ms, writes: 1}
faults:
  - {partition: both, node: n2, at: 17s, for: 5s, side: [n2]}
  - {start: node, node: n3, at: 18s}
expect:
  - {seen: creation waits, database: shop/orders}
  - {seen: database created, database: shop/orders, times: 1}
  - {answered: all, database: shop/orders}
