title: A node is decommissioned while its databases hibernate (R68, P69)
story: |
  n4 gets the replica of the unused database, which is not woken. Then n1 dies without any effect.
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
workload:
  - {database: shop/orders, at: 2s, writes: 1}
  - {database: shop/orders, node: n2, at: 60s, writes: 0}
faults:
  - {decommission: node, node: n1, source: n1, at: 15s}
  - {crash: machine, node: n1, at: 50s, back: never}
expect:
  - {state: hibernating, node: n2, database: shop/orders, at: 14s}
  - {seen: replaced here, node: n1, at: 20s}
  - {never: woken, at: 59s}
  - {state: hibernating, node: n4, database: shop/orders, at: 45s}
  - {answered: all}
