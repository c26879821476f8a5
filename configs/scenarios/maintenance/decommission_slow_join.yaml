title: A member leaves only when its replacement has caught up (R68)
story: |
  n3 is decommissioned and n4 joins the group, but its rqlited is paused before it has caught up. n3
  stays until then, so there are always three complete replicas.
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0
workload:
  - {database: shop/orders, at: 2s, every: 200ms, until: 60s, writes: 0.9}
faults:
  - {decommission: node, node: n1, source: n3, at: 10s}
  - {pause: rqlited, node: n4, at: {event: copy begun, after: 48ms}, for: 25s}
expect:
  - {seen: copy begun, node: n4, at: 12s}
  - {never: member left, at: 35s}
  - {seen: replaced here, node: n3, after: 35s}
lasts: 60s
