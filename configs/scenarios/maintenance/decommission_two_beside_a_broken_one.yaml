title: Two of three nodes are decommissioned while the third cannot run its replica (R68)
story: |
  rqlited fails at each start on n2, and n1 and n3 are decommissioned. Each would keep restarting its
  rqlited to let n2 lead, but without either of them there is no quorum. So the leader does not step
  down. When n2 works again, n4 and n5 replace them.
lasts: 150s
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0
workload:
  - {database: shop/orders, node: n1, at: 2s, every: 250ms, until: 140s, writes: 0.7}
faults:
  - {fail: start, node: n2, at: 10s, times: 12, cause: port_taken}
  - {kill: rqlited, node: n2, at: 10500ms}
  - {decommission: node, node: n1, source: n1, at: 15s}
  - {decommission: node, node: n1, source: n3, at: 15s}
expect:
  - {never: handover begun, at: 80s}
  - {slowest: 700ms, at: 80s}
  - {seen: replaced here, node: n1, after: 80s}
  - {seen: replaced here, node: n3, after: 80s}
  - {answered: all}
