title: No other machine can take the place of one that is taken out of service (R68, F68)
story: |
  An operator wants to take n1 out of service. Only n4 could take its place, but has no free Raft
  port for a third database. So it never asks to be taken in. It is tried once a minute, not without
  a pause, and the clients notice nothing.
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
  - {seen: newcomer named, at: 240s, times: 6}
  - {seen: replaced here, node: n1, at: 240s, times: 2}
  - {answered: all}
