title: A creation needs a node that is still syncing (P10, P61)
story: |
  Three replicas are wanted. The third node has just started, and syncs until it has merged the
  directories of both others, one of which is briefly cut off. Until then it can neither deny the
  name nor make an offer. The coordinator retries instead of failing, and the client gets its
  database.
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
