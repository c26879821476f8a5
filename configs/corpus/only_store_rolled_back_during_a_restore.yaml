title: The store of the only member is rolled back while a restore has fenced it
story: |
  The member may have forgotten what it has accepted, so it stops. The database has lost its only
  replica, and the operator recovers it from the bucket.
seed: 3
lasts: 30s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, bucket: true}
workload:
  - {database: shop/orders, at: 4393ms, node: n2}
faults:
  - {restore: earlier, at: 10s, node: n4, database: shop/orders}
  - {restore: earlier, at: 10s, node: n1, database: shop/orders}
  - {backup: disk, at: 6s, node: n1}
  - {rollback: store, at: {event: Fetch, nth: 4, after: 5ms}, node: n1}
  - {resize: database, at: 6s, node: n1, database: shop/orders, replicas: 1}
  - {recover: database, at: 20s, node: n2, database: shop/orders}
expect:
  - {seen: store rolled back, node: n1}
  - {seen: recovered, after: 20s}
