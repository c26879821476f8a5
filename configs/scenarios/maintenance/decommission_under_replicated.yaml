title: An under-replicated database grows before a member leaves it (R68)
story: |
  n3 is down when the databases are created, so they have two replicas. n1 is decommissioned, and
  then n4 joins the cluster. If it replaced n1, only one member with data would be left to agree,
  which is no majority. So n4 becomes the third member, and n5 replaces n1.
lasts: 100s
nodes:
  count: 5
  late: [n4, n5]
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 6s
workload:
  - {database: shop/orders, node: n2, at: 8s, every: 250ms, until: 90s, writes: 0.7}
  - {database: shop/asleep, node: n2, at: 8s, writes: 1}
faults:
  - {crash: machine, node: n3, at: 3s, back: never}
  - {decommission: node, node: n1, source: n1, at: 25s}
  - {start: node, node: n4, at: 30s}
  - {start: node, node: n5, at: 60s}
expect:
  - {seen: copy complete, node: n4, at: 50s, times: 1}
  - {seen: generation begun, node: n4, database: shop/asleep, at: 50s, times: 1}
  - {never: replaced here, at: 60s}
  - {seen: replaced here, node: n1, after: 60s, times: 2}
  - {answered: all}
