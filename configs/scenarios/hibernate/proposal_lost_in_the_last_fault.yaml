title: A sleep still waits for a vote long after the last fault (P31)
story: |
  The proposal to n3 is lost in a partition. The other two have voted, and abort the sleep only at
  its timeout. Then the database hibernates as usual.
seed: 94109392
lasts: 24s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 19993ms, node: n3, queries: 3}
  - {database: shop/orders, at: 14457ms, node: n2}
  - {database: shop/orders, at: 17911ms, node: n1}
  - {database: shop/orders, at: {event: "sleep sealed"}, node: n1}
faults:
  - {decommission: node, at: 7488ms, node: n3, source: n2}
  - {partition: out, at: 19179ms, node: n1, for: 4s, source: n3}
  - {partition: out, at: 8395ms, node: n2, for: 12s, source: n3}
expect:
  - {seen: sleep sealed, node: n1}
