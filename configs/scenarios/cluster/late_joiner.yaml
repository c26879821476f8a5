title: A node joins an existing cluster
story: |
  Three nodes have three databases, two of them hibernating. A fourth node starts with an empty
  store, syncs its directory with a majority, and then serves all names. A later database may be
  placed on it.
seed: 17
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, late: [n4]}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/orders, node: n2, at: 5s, until: 6s, every: 50ms, writes: 1}
  - {database: shop/stock, node: n3, at: 6s, until: 35s, every: 500ms, writes: 1}
  - {database: myapp/users, node: n4, at: 25s, until: 26s, every: 100ms, writes: 0.5}
  - {database: shop/prices, node: n4, at: 27s, until: 28s, every: 100ms, writes: 0.5}
faults:
  - {start: node, node: n4, at: 20s}
expect:
  - {seen: database created, times: 4}
  - {seen: database created, database: myapp/users, times: 1}
  - {answered: all}
  - {seen: cluster manager started, node: n4, times: 1, after: 20s}
