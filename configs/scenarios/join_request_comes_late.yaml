title: A request for a copy arrives long after the copy is complete (F337)
story: |
  n3 has lost its copy, and asks both other members to take it in. n1 leads, and does so. The request
  to n2 is held up for twenty seconds. When it arrives, n2 leads. It sees that n3 has been taken in
  since, and leaves it its vote and its copy.
seed: 2
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 100ms, until: 65s, writes: 0.5}
faults:
  - {wipe: databases, node: n3, at: 8s, back: 1s}
  - {hold: in, node: n2, source: n3, at: 8500ms, for: 20s}
  - {pause: rqlited, node: n1, database: shop/orders, at: 20s, for: 2s}
expect:
  - {seen: copy complete, node: n3, at: 20s}
  - {never: joined in vain}
