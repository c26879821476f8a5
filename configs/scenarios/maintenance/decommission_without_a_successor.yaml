title: No node can replace one that is decommissioned (R68)
story: |
  n1 is decommissioned. Only n4 could replace it, but its copies of two databases hang, so it never
  requests to join the third. That replacement is retried only once a minute, and clients notice
  nothing.
lasts: 250s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0
  late: [n4]
workload:
  - {database: shop/orders, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
  - {database: shop/books, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
  - {database: shop/people, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
faults:
  - {start: node, node: n4, at: 5s}
  - {hang: start, node: n4, at: 6s, times: 1000}
  - {decommission: node, node: n1, source: n1, at: 10s}
expect:
  - {seen: candidate nominated, at: 240s, times: 6}
  - {seen: copy begun, node: n4, at: 240s, times: 2}
  - {answered: all}
