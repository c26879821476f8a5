title: A new leader finds a member without a vote, and the database is idle already
story: |
  n2 begins to remove the voter of n3, and is cut off. Then n3 is back, the removal takes effect
  after all, and n1 leads. n1 had not yet noted that a vote was missing, and let the database sleep.
seed: 94201607
lasts: 18375ms
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s, leader: n2}
workload:
  - {database: shop/orders, at: {event: VotersRemoved, after: 1ms}, node: n2}
  - {database: shop/orders, at: 6759ms, node: n1, writes: 0.0}
  - {database: shop/orders, at: 7s, node: n1, until: 16s, every: 400ms}
faults:
  - {partition: both, at: 7824ms, node: n3, for: 10956ms}
  - {partition: both, at: {event: RemoveVoters, after: 2ms}, node: n2, for: 4s, side: [n2, n4]}
