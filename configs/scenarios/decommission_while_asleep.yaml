title: A node is decommissioned while its databases hibernate (R68)
story: |
  The unused database is woken briefly, n4 gets a replica, and it hibernates again. Then n1 dies
  without any effect.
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
  - {seen: woken for a repair, after: 15s}
  - {seen: copy complete, node: n4, at: 30s}
  - {state: hibernating, node: n4, database: shop/orders, at: 45s}
  - {answered: all}
