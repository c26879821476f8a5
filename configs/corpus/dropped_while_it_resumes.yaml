title: A database is dropped while its leader campaigns to resume it
story: |
  The drop ends the rqlited of n1 before the election of its second resume is over.
seed: 7000124
lasts: 13s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, workers: 2, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 5300ms, node: n2, until: 13s, every: 3300ms, writes: 1.0}
faults:
  - {drop: database, at: {event: Resume, nth: 2}, node: n1, database: shop/orders}
expect:
  - {seen: database dropped}
