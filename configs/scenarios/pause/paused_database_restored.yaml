title: A paused database is restored
story: |
  The fence ends the stopped leader and its followers, and the new generation is paused in its turn.
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 2500ms, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 14s, every: 200ms, writes: 0.0}
faults:
  - {restore: earlier, database: shop/orders, node: n2, at: 7s}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {seen: reconfigured, times: 1}
  - {paused: 1, at: 15s}
