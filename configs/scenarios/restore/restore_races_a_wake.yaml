title: A hibernating database is restored while clients read and wake it (H5)
story: |
  n3 is cut off. Clients of n2 want the newest rows and write while the coordinator waits for a
  lease. A fenced member neither vouches for its seal nor starts.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 4s, writes: 1}
  - {database: shop/orders, node: n2, at: {event: ReadLogEnd, after: 5ms}, writes: 0, cold: true}
  - {database: shop/orders, node: n2, at: 15500ms, writes: 1}
  - {database: shop/orders, node: n3, at: 16s, writes: 0, cold: true}
faults:
  - {partition: both, node: n3, side: [n3], at: 14s, for: 5s}
  - {restore: earlier, times: 5, database: shop/orders, node: n1, at: 15s}
  - {slow: disk, node: n1, at: {event: fenced}, for: 2s}
expect:
  - {seen: reconfigured, after: 15s, at: 19s}
  - {seen: generation begun, node: n3, after: 19s, at: 25s}
