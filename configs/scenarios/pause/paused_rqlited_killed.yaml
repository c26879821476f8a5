title: A paused follower's rqlited is killed just after it has confirmed the pause (P80)
story: |
  It starts again when its promise has ended, and that resumes the database.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 50ms, writes: 0.0}
faults:
  - {kill: rqlited, node: n2, at: 7s}
  - {hold: out, node: n2, at: 7s, for: 500ms}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {seen: resumed, node: n1, after: 7s, times: 1}
  - {seen: paused, after: 8s, times: 1}
  - {answered: all}
