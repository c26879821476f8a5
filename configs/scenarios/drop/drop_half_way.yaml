title: A drop is interrupted, and clients keep using the database
story: |
  n1 prepares a drop and is cut off before any peer learns of it. n2 and n3 keep serving. When n1
  returns it is too late to retry. It learns that they never prepared the drop, resumes serving, and
  reports the failure to the operator. No row is lost.
lasts: 50s
nodes: {count: 3, replication_factor: 3, leader: n1, health_interval: 1s}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3050ms, every: 100ms, until: 45s, writes: 0.5}
faults:
  - {drop: database, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, side: [n1], at: {event: Terminate}, for: 7500ms}
expect:
  - {state: dropping, database: shop/orders, node: n1, at: 17s}
  - {state: active, database: shop/orders, node: n2, at: 17s}
  - {seen: drop aborted, after: 17s, at: 25s}
  - {never: database dropped}
  - {answered: all}
