title: A database grows from one replica to three under load (R9)
story: |
  A cluster has grown from one machine to three, and an operator resizes a database. The new members
  join one after the other. Then the first machine dies, and nothing is lost.
nodes:
  count: 3
  replication_factor: 1
  health_interval: 1s
  hibernation_timeout: 10s
workload:
  - {database: shop/orders, at: 4s, every: 200ms, until: 60s, writes: 0.7}
  - {database: shop/orders, node: n2, at: 45s, every: 500ms, until: 60s, writes: 0.7}
faults:
  - {resize: database, database: shop/orders, replicas: 3, at: 10s}
  - {crash: machine, at: 40s, back: never}
expect:
  - {seen: copy complete, times: 2, at: 30s}
  - {never: epoch not granted, at: 39s}
final_clients: [n2, n3]
