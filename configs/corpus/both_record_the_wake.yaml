title: Both members of two keep requesting an epoch at the same moment (P2)
story: |
  Derived from seed 3019965 of the profile cluster. Two members woke within a millisecond. Both
  requested an epoch to record the wake, each promised itself first, and both retried after the same
  four seconds. While clients kept them busy, no other node learned that the database was awake.
seed: 1
lasts: 62125ms
nodes: {count: 5, replication_factor: 2, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 15122ms, node: n1, until: 71s, every: 15s}
  - {database: shop/orders, at: 11s, node: n3}
  - {database: shop/orders, at: 12130ms, node: n5}
  - {database: shop/orders, at: 11490ms, node: n5, until: 71s, every: 2500ms, queries: 20}
faults:
  - {partition: both, at: 26132ms, node: n1, for: 45s, side: [n2, n1]}
  - {fill: disk, at: 42187ms, node: n1, for: 45s}
  - {remove: binary, at: 58793ms, node: n2, for: 45s}
