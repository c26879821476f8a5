title: A hibernating database grows to five replicas, and shrinks to three (R9)
story: |
  It is woken for the new replicas, and hibernates again. When it shrinks, the last members leave
  and discard their replicas.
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
  - {seen: copy complete, times: 2, at: 55s}
  - {processes: 0, at: 59s}
  - {seen: member left, times: 2, after: 60s, at: 95s}
  - {processes: 0, at: 99s}
lasts: 100s
