title: A leader dies while the other nodes cannot exchange messages
story: |
  No pre-vote gets a response. A follower finds through the Raft ports that nobody leads, deposes
  the dead leader there, and campaigns.
lasts: 24s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 7100ms, writes: 1.0}
  - {database: shop/orders, node: n3, at: 7100ms, writes: 1.0}
  - {database: shop/orders, node: n2, at: 18s, writes: 1.0}
faults:
  - {crash: machine, node: n1, at: 7s, back: never}
  - {hold: both, node: n2, at: 7s, for: 16s}
expect:
  - {seen: election started, after: 9s, at: 17s}
  - {acknowledged: 2}
