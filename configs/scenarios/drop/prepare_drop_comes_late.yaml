title: The request to prepare a drop waits in a paused node
story: |
  n1 prepares a drop and loses contact with n3. The node n2 is paused with the request in its
  socket. Its rqlited keeps running, so n3's clients write for half a minute after the drop was
  reported as failed. Then n2 reads the request and checks with n1, which does not confirm it. The
  database stays.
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
