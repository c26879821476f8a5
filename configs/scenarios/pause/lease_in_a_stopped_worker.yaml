title: The leader's rqlited dies while a worker with a lease is stopped (P80)
story: |
  The worker cannot acknowledge its closed gate. So its node does not say that it serves no reads,
  and the election waits for the lease.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1, workers: 2}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 20ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 7020ms, writes: 1.0}
faults:
  - {pause: worker, node: n1, at: 7s, for: 1s}
  - {kill: rqlited, node: n1, at: 7001ms}
expect:
  - {seen: election started, after: 7150ms}
  - {acknowledged: 2}
