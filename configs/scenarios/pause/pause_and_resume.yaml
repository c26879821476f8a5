title: A database that nobody writes to is paused, and the next write resumes it
story: |
  Default reads, at the leader and at a follower, use the files under a lease and resume nothing. A
  write resumes the leader, which is still the leader.
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 70ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 6s, until: 9s, every: 300ms, writes: 0.0}
  - {database: shop/orders, node: n3, at: 10s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 15s, writes: 0.0, strong: true}
expect:
  - {paused: 1, node: n1, at: 3s}
  - {paused: 1, node: n1, at: 8s}
  - {paused: 0, at: 10100ms}
  - {paused: 1, node: n1, at: 11s}
  - {never: election started, after: 3s}
  - {answered: all}
