title: The rqlited of a paused leader dies, and cannot be started again
story: |
  No client comes. Its node notifies the followers at once, and they elect a leader.
lasts: 9s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
faults:
  - {hang: start, node: n1, at: 6s}
  - {kill: rqlited, node: n1, at: 7s}
expect:
  - {seen: election started, after: 7s, at: 7100ms}
