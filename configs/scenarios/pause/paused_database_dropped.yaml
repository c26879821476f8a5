title: A paused database is dropped while a client reads it (P80)
story: |
  A follower kills its stopped rqlited only when its promise has ended, because the leader may not
  have heard of the drop.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n3}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n3, at: 7s, writes: 0.0, strong: true}
faults:
  - {hold: in, node: n3, at: 7005ms, for: 2s}
  - {drop: database, database: shop/orders, node: n1, at: 7010ms}
expect:
  - {seen: paused, node: n3, at: 6s, times: 1}
  - {seen: database dropped}
