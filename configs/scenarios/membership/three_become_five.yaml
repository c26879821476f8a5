title: A hibernating database grows to five replicas, and shrinks to three (R9)
story: |
  It is not woken for the new replicas. When it shrinks, one member leaves at a time, and discards
  its replica.
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
workload:
  - {database: shop/orders, at: 4s, queries: 20}
faults:
  - {resize: database, database: shop/orders, replicas: 5, at: 20s}
  - {resize: database, database: shop/orders, node: n4, replicas: 3, at: 60s}
expect:
  - {seen: generation begun, times: 5, at: 55s}
  - {seen: replaced here, times: 2, after: 60s, at: 95s}
  - {never: woken, at: 100s}
lasts: 100s
