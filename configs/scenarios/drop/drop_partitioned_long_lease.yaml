title: A database is dropped while its leader, with a long lease, is cut off
story: |
  With a Raft heartbeat of ten seconds, n1 keeps serving reads for four seconds after it is cut
  off. The drop waits for longer than that.
seed: 1
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 9s, every: 100ms, until: 18s, writes: 0.0}
faults:
  - {partition: both, node: n1, at: 10s, for: 10s}
  - {drop: database, database: shop/orders, node: n2, at: 10001ms}
expect:
  - {seen: database dropped, after: 16s, at: 20s}
