title: The operator's node dies before its restore has begun
story: |
  The coordinator n1 stalls after it has received the order, for longer than the operator waits. When
  it resumes, it does not take back the writes of the meantime.
lasts: 50s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 60s}
workload:
  - {database: shop/orders, at: 2s}
  - {database: shop/orders, node: n2, at: 4s, every: 500ms, until: 48s, writes: 0.7}
faults:
  - {restore: earlier, times: 5, database: shop/orders, node: n4, at: 10s}
  - {partition: both, node: n4, side: [n4], at: 10005ms, for: 35s}
  - {slow: disk, factor: 3000, node: all, at: 10s, for: 5ms}
expect:
  - {never: fenced}
