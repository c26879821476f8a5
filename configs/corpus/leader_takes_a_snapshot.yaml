title: A leader that takes its snapshot before a sleep is still the leader
story: |
  Shrunk from seed 3402023. It told a candidate that it had exited, and was deposed.
seed: 3402023
lasts: 29531250us
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, at: 4977ms, node: n3, until: 90s, every: 14s}
  - {database: shop/orders, at: 5485ms, node: n1, until: 90s, every: 20s}
faults:
  - {hold: in, at: {event: "database idle", nth: 2, after: 50ms}, node: n1, for: 4s, side: [n1]}
  - {hold: both, at: {event: Snapshot, nth: 2}, node: n1, for: 2500ms, side: [n1]}
