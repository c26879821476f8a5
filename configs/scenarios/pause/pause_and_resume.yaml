title: A database that nobody writes to is paused, and the next write resumes it
story: |
  Default and strong reads, at the leader and at a follower, use the files and resume nothing. The
  write needs an election, which does not wait for Raft's timer.
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 70ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 6s, until: 9s, every: 300ms, writes: 0.0, strong: true}
  - {database: shop/orders, node: n3, at: 10s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 15s, writes: 0.0}
expect:
  - {seen: paused, at: 6s, times: 1}
  - {never: resumed, at: 10s}
  - {seen: resumed, node: n1, times: 1}
  - {seen: paused, node: n1, after: 10s, times: 1}
  - {never: election started, after: 3s}
  - {answered: all}
