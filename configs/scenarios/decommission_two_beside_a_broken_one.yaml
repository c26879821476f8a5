title: Two of three machines are taken out of service, and the third has no copy (R68, F153)
story: |
  rqlited cannot be executed on n2, so its copy of the database does not run. An operator takes n1
  and n3 out of service. Each of them would leave the lead to n2, and start its rqlited again for it,
  again and again. But without one of them the others are no quorum. So whoever leads goes on. When
  n2 works again, n4 and n5 take their places.
lasts: 150s
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0
workload:
  - {database: shop/orders, node: n1, at: 2s, every: 250ms, until: 140s, writes: 0.7}
faults:
  - {remove: binary, node: n2, at: 10s, for: 70s}
  - {kill: rqlited, node: n2, at: 10500ms}
  - {decommission: node, node: n1, source: n1, at: 15s}
  - {decommission: node, node: n1, source: n3, at: 15s}
expect:
  - {never: lead given up, at: 80s}
  - {slowest: 700ms, at: 80s}
  - {seen: replaced here, node: n1, after: 80s}
  - {seen: replaced here, node: n3, after: 80s}
  - {answered: all}
