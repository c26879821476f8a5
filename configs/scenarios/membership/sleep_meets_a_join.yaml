title: A sleep is proposed just as a new member begins to join
story: |
  A database was created with two of its three replicas, and a lost message has delayed the repair.
  The repair begins just as the members become idle. The new member vetoes the sleep, and the
  database hibernates once that member has caught up.
seed: 94928881
lasts: 18s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3}
  - {database: shop/orders, at: 13080ms, node: n1}
  - {database: shop/orders, at: {event: "sleep sealed", after: 5ms}, node: n1, writes: 0.0, cold: true}
faults:
  - {decommission: node, at: 9070ms, node: n3, source: n2}
  - {partition: in, at: {event: "repair begun"}, node: n1, for: 200us, side: [n1]}
  - {partition: in, at: {event: "replacement needed"}, node: n1, for: 200us, side: [n1]}
  - {partition: out, at: 7302ms, node: n1, for: 12s, source: n4}
expect:
  - {answered: all}
