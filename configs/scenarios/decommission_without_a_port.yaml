title: No node can replace one that is decommissioned (R68, F68)
story: |
  n1 is decommissioned. Only n4 could replace it, but it has no free Raft port for a third database,
  so it never requests to join. The replacement is retried only once a minute, and clients notice
  nothing.
lasts: 250s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0
  narrow: [n4]
workload:
  - {database: shop/orders, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
  - {database: shop/books, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
  - {database: shop/people, node: n2, at: 2s, every: 1s, until: 240s, writes: 0.7}
faults:
  - {decommission: node, node: n1, source: n1, at: 10s}
expect:
  - {seen: candidate nominated, at: 240s, times: 6}
  - {seen: replaced here, node: n1, at: 240s, times: 2}
  - {answered: all}
