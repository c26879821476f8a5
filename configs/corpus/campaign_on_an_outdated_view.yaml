title: A paused node learns late that its rqlited had no leader
story: |
  Shrunk from seed 3400077. Raft's own timer has elected a leader meanwhile, so the campaign that the
  engine orders on the old report must not be sent.
seed: 3400077
lasts: 53976563us
nodes: {count: 5, replication_factor: 3, health_interval: 1s, late: [n2, n5]}
workload:
  - {database: shop/d10, at: 39040ms, node: n3}
  - {database: shop/d11, at: 42501ms, node: n3}
  - {database: shop/d12, at: 46s, node: n3}
  - {database: shop/d13, at: 49540ms, node: n3}
faults:
  - {pause: node, at: {event: Start, nth: 4, after: 1ms}, node: n1, for: 4s}
