title: A fenced member misses both the successor and its drop (H5, R8)
story: |
  n3 is cut off once it is fenced. The others publish the successor, and drop it. When n3 returns,
  it deletes its replica, and finishes no reconfiguration.
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: shop/orders, at: 2s, every: 200ms, until: 4s, writes: 1}
faults:
  - {restore: earlier, times: 2, database: shop/orders, node: n1, at: 5s}
  - {partition: both, node: n3, side: [n3], at: {event: fenced}, for: 10s}
  - {drop: database, database: shop/orders, node: n1, at: 10s}
expect:
  - {seen: replica dropped, node: n3, after: 15s, at: 20s}
  - {never: generation begun, node: n3}
