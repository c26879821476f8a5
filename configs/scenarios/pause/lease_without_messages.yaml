title: The nodes cannot exchange messages, while Raft works (P80)
story: |
  The leader gets no lease. Its reads go through the log, and it stays the leader until its
  health reports have expired at the others (P82).
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 100ms, writes: 0.0}
  - {database: shop/orders, node: n1, at: 8s, writes: 1.0}
faults:
  - {hold: both, node: n1, at: 7s, for: 4s}
expect:
  - {never: election started, after: 3s, at: 9500ms}
  - {slowest: 700ms}
  - {answered: all}
