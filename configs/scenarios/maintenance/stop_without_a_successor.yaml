title: An only node lets a transaction end before it stops (R68)
story: |
  n1 gets SIGTERM during a write that stands for a transaction of five seconds. No other node can
  take over, and n1 exits once the write has ended.
lasts: 30s
nodes: {count: 1, replication_factor: 1, health_interval: 1s, hibernation_timeout: 0s}
workload:
  - {database: shop/t0, node: n1, at: 3s, writes: 1}
  - {database: shop/t0, node: n1, at: 9s, writes: 1, takes: 5s}
faults:
  - {stop: node, node: n1, at: 10s, back: 10s}
expect:
  - {seen: node may exit, node: n1, after: 14s, at: 16s}
  - {answered: all}
