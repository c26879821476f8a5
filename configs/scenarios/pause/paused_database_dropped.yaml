title: A paused database is dropped while a client reads it (P80)
story: |
  The leader does not hear of the drop, so the drop waits until its lease has ended.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n3}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n3, at: 6s, until: 9s, every: 50ms, writes: 0.0}
faults:
  - {hold: in, node: n3, at: 7005ms, for: 2s}
  - {drop: database, database: shop/orders, node: n1, at: 7010ms}
expect:
  - {paused: 1, node: n3, at: 5900ms}
  - {seen: database dropped}
