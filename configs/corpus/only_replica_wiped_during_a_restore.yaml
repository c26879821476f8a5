title: The only replica is wiped while a restore has fenced it (P54)
story: |
  No copy is left, so nothing can be demanded of the database. The final check demanded an answer,
  because the member never started again, and so never reported that its replica was lost.
seed: 6
lasts: 52500ms
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s}
workload:
  - {database: shop/orders, at: 4501ms, node: n4, until: 70s, every: 7s}
faults:
  - {restore: undo, at: 50092ms, node: n2, database: shop/orders}
  - {wipe: databases, at: {event: ReadLogEnd, after: 1ms}, node: n3}
  - {resize: database, at: 9979ms, node: n2, database: shop/orders, replicas: 1}
