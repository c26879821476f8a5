title: A leader whose Raft port is cut has a write (P81)
story: |
  Raft's timers never make it step down. Its node finds that no follower responds, and deposes it.
  That ends the write, and tells the others to elect a leader.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 7100ms, writes: 1.0}
  - {database: shop/orders, node: n2, at: 11s, writes: 1.0}
faults:
  - {firewall: both, node: n1, at: 7s, for: 22s}
expect:
  - {seen: leader steps down, node: n1, after: 7s, at: 9s}
  - {acknowledged: 2}
