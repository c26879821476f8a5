title: A node returns to databases that were busy while it was down
story: |
  A leader retries a member at intervals that grow to ten seconds. So replicas of n3 hear from their
  leader only after the deadline of a wake. They must go on waiting, since a restart would gain
  nothing. The time of a retry is random, so there are four databases, and the deadline is short.
lasts: 31s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, wake_deadline: 3s, leader: n1}
workload:
  - {database: shop/d0, node: n1, at: 3s, every: 200ms, until: 31s, writes: 1.0}
  - {database: shop/d1, node: n1, at: 3s, every: 200ms, until: 31s, writes: 1.0}
  - {database: shop/d2, node: n1, at: 3s, every: 200ms, until: 31s, writes: 1.0}
  - {database: shop/d3, node: n1, at: 3s, every: 200ms, until: 31s, writes: 1.0}
faults:
  - {kill: node, node: n3, at: 8s, back: 11s}
expect:
  - {seen: woken, node: n3, after: 19s, times: 4}
  - {never: wake failed}
