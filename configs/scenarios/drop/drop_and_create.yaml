title: Clients recreate a dropped database at once (R8)
story: |
  Clients on all nodes use a database continuously. An operator drops it on n4, which has no
  replica. Once the drop is confirmed, no query returns any of its rows. The next query creates an
  empty database of the same name, and nothing of the old one is left on any node.
lasts: 30s
nodes: {count: 4, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, every: 20ms, until: 25s, writes: 0.5}
  - {database: shop/orders, node: n2, at: 3s, every: 20ms, until: 25s, writes: 0.5}
  - {database: shop/orders, node: n4, at: 3s, every: 20ms, until: 25s, writes: 0.5}
faults:
  - {drop: database, database: shop/orders, node: n4, at: 10s}
expect:
  - {seen: database dropped, at: 11s, after: 10s}
  - {between: database dropped, and: database created, within: 2s}
  - {seen: database created, times: 2}
