title: A node is decommissioned while another is down (R68)
story: |
  n2 is down, and n1 is decommissioned. Without n1 the database would have no running majority. So
  n1 stays for now, and hibernating databases are not woken needlessly. When n2 is back, n4 replaces
  n1.
lasts: 150s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
workload:
  - {database: shop/orders, node: n1, at: 2s, every: 250ms, until: 140s, writes: 0.7}
  - {database: shop/asleep, node: n1, at: 2s, writes: 1}
faults:
  - {crash: machine, node: n2, at: 15s, back: 65s}
  - {decommission: node, node: n1, source: n1, at: 20s}
expect:
  - {never: handover begun, at: 80s}
  - {never: repair begun, at: 80s}
  - {never: candidate nominated, at: 80s}
  - {seen: replaced here, node: n1, after: 80s, times: 2}
  - {answered: all}
