title: An unhealthy leader is replaced while it serves reads (P78, P80)
story: |
  Its followers do not check it, but they wait for the end of their promises.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 12s, every: 20ms, writes: 0.0}
faults:
  - {fill: reserve, node: n1, at: 7s, for: 6s}
expect:
  - {seen: election started, after: 7s, at: 9500ms}
  - {answered: all}
