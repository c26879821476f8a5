title: A restore fences a member that is about to pause
story: |
  The node n1 is stopped for four seconds, during which a restore begins. The fence ends an rqlited
  whose pause has begun, and the restore completes.
seed: 7000084
lasts: 22s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 11882ms, node: n4}
faults:
  - {pause: node, at: 12532ms, node: n1, database: shop/orders, for: 4s}
  - {restore: earlier, at: 13584ms, node: n2, database: shop/orders}
expect:
  - {seen: reconfigured}
