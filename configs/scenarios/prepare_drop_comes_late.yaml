title: The order to withdraw waits in a node that stands still (F335, F165)
story: |
  An operator drops a database on n1, which withdraws it and loses n3. The node n2 stands still, with
  the order to withdraw in its socket. Its rqlited goes on, so clients of n3 write for half a minute
  after the operator was told that the drop has failed. Then n2 reads the order. It asks back, and
  n1 confirms nothing. The database is not dropped.
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n3, at: 3s, every: 100ms, until: 65s, writes: 0.5}
faults:
  - {pause: node, node: n2, at: 9900ms, for: 40s}
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, source: n3, at: {event: Terminate}, for: 45s}
expect:
  - {never: database dropped}
  - {seen: woken, node: n1, after: 49s, at: 65s}
