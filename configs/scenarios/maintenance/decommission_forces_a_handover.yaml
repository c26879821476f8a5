title: A leader that is never without a transaction can be decommissioned (R68)
story: |
  Long queries, which stand for transactions, overlap all the time. n1 cancels two handovers for
  them, and forces the third.
lasts: 100s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 3s, writes: 1}
  - {database: shop/orders, node: n1, at: 8s, every: 4s, until: 55s, writes: 0, takes: 9s}
faults:
  - {decommission: node, node: n2, source: n1, at: 10s}
expect:
  - {seen: handover cancelled, node: n1, times: 2}
  - {seen: handover forced, node: n1, times: 1}
  - {seen: replaced here, node: n1, at: 55s}
