title: A node is killed just before it stops its rqlited for a drop
story: |
  n1 prepares a drop and loses contact with n3. The node n2 is killed just before it stops its
  rqlited, which survives and serves n3's clients long after the drop was reported as failed. When
  n2 restarts it has no prepared drop in its store, so the database stays.
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n3, at: 3s, every: 500ms, until: 65s, writes: 0.5}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, source: n3, at: {event: Terminate}, for: 45s}
  - {kill: node, node: n2, at: {event: Terminate}, back: 40s}
expect:
  - {never: database dropped}
