title: A restore is published, and nobody learns of it (H4)
story: |
  n1 is cut off in the moment in which it publishes, and the others restart. They finish the
  reconfiguration with the successor that they have accepted, so there is only one.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 2s}
  - {database: shop/orders, node: n2, at: 4s, every: 200ms, until: 28s, writes: 0.7}
faults:
  - {restore: earlier, times: 5, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, side: [n1], at: {event: reconfigured}, for: 15s}
  - {kill: node, node: n2, at: 11s}
  - {kill: node, node: n3, at: 11s}
expect:
  - {seen: reconfiguration resumed, after: 11s, at: 22s}
  - {seen: generation begun, node: n3, after: 11s, at: 24s}
