title: A rolled-back member does not vote before the third member is back (P71)
story: |
  Found by the seed 3701962 of the profile rollbacks. The member voted just before its rollback was
  noticed, and the winner cut the third member's log. Now it waits for that member before it starts.
seed: 3701962
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 19238ms, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 19298ms, node: n1, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 54840ms, node: n1, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 44340ms, node: n3, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 33304ms, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 51797ms, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 4s, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 19238ms, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 19298ms, node: n1, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 54840ms, node: n1, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 44340ms, node: n3, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 33304ms, node: n2, queries: 4, writes: 0.8, strong: true}
  - {database: shop/users, at: 51797ms, node: n2, queries: 4, writes: 0.8, strong: true}
faults:
  - {backup: disk, at: 10973ms, node: n1}
  - {crash: machine, at: 10175ms, node: n3, back: 26909ms}
  - {rollback: disk, at: 30s, node: n1, back: 5668ms}
  - {crash: machine, at: 28298ms, node: n2, back: 9883ms}
expect:
  - {never: its new leader lacks committed rows}
