title: A fenced member prepares the drop of a successor that it does not know (H5, R8)
story: |
  n3 is cut off once it is fenced. The others publish the successor, and begin to drop it. The first
  that n3 receives again is the request to prepare that drop.
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 5s, hibernation_timeout: 3s}
workload:
  - {database: shop/orders, at: 2s, every: 200ms, until: 4s, writes: 1}
faults:
  - {restore: earlier, times: 2, database: shop/orders, node: n1, at: 5s}
  - {partition: both, node: n3, side: [n3], at: {event: fenced}, for: 2930ms}
  - {drop: database, database: shop/orders, node: n1, at: 7500ms}
expect:
  - {seen: database dropped, after: 7500ms, at: 9s}
  - {never: generation begun, node: n3}
