title: The last step of a decommission wakes a database just as everything hibernates (R68)
story: |
  This was a bug in the simulator's check. The repair was over before the check tested for one, and
  its database was still falling asleep.
seed: 92000841
lasts: 24s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, late: [n4], hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 7095ms, node: n1, queries: 3}
  - {database: shop/orders, at: 11544ms, node: n1, queries: 3}
faults:
  - {decommission: node, at: 7198ms, node: n2, source: n1}
  - {start: node, at: 7871ms, node: n4}
  - {partition: in, at: {event: "new member", after: 5ms}, node: n4, for: 8s, side: [n1, n3]}
