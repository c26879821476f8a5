title: The node with a database's only replica is decommissioned (R68)
story: |
  Another node gets a replica first, and n1 leaves only when that has caught up. No query fails.
nodes:
  count: 3
  replication_factor: 1
  health_interval: 1s
  hibernation_timeout: 10s
workload:
  - {database: shop/orders, at: 4s, every: 200ms, until: 50s, writes: 0.7}
faults:
  - {decommission: node, source: n1, at: 10s}
expect:
  - {seen: copy complete, at: 30s}
  - {seen: replaced here, node: n1, at: 40s}
  - {answered: all}
