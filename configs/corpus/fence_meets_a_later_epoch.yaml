title: The fence of a restore meets a member that has promised a later epoch, and is repeated
story: |
  The rqlited of n2 dies just after its node has begun a restore, and its restart takes an epoch.
  The coordinator requests a later one, and the restore completes.
seed: 7000272
lasts: 22s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 4s}
workload:
  - {database: shop/orders, at: 2s, node: n1}
  - {database: shop/orders, at: 11s, node: n3}
faults:
  - {kill: rqlited, at: 3030ms, node: n2, database: shop/orders}
  - {restore: earlier, at: 3s, node: n2, database: shop/orders}
expect:
  - {seen: reconfigured}
