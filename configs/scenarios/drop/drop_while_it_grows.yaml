title: A drop under the old list of members meets a new list that never took effect
story: |
  The leader n1 stores a list with a fourth member, and is cut off with it before the others have
  the list. They drop the database, and n2, which confirmed that to the operator, is cut off in
  turn. Two of the four members that n1 knows have not prepared the drop, but n1 must not serve the
  database again.
seed: 3
lasts: 45s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s}
workload:
  - {database: shop/orders, at: 2s, node: n1, until: 44s, every: 500ms, writes: 1.0}
faults:
  - {resize: database, at: 6s, node: n1, database: shop/orders, replicas: 4}
  - {partition: both, at: {event: VotersRemoved}, node: n1, for: 7480ms, side: [n1, n4]}
  - {drop: database, at: 11s, node: n2, database: shop/orders}
  - {partition: both, at: 11800ms, node: n2, for: 30s, side: [n2]}
expect:
  - {seen: database dropped, node: n2}
  - {never: drop aborted}
