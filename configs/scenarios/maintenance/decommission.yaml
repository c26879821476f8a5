title: A node is decommissioned while its clients keep working (R68)
story: |
  An operator decommissions n1, which leads the database. n4 gets a replica, n1 hands over, and
  discards its replica. No query fails, not even at n1.
seed: 6
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
workload:
  - {database: shop/orders, at: 2s, every: 250ms, until: 40s, writes: 0.7}
  - {database: shop/orders, node: n2, at: 3s, every: 400ms, until: 40s, writes: 0.7}
faults:
  - {decommission: node, node: n2, source: n1, at: 10s}
expect:
  - {seen: handover begun, node: n1, after: 10s}
  - {seen: candidate nominated, after: 10s}
  - {seen: copy complete, node: n4, at: 20s}
  - {seen: replaced here, node: n1, at: 20s}
  - {answered: all}
  - {never: replacement needed, after: 21s}
