title: A database shrinks to one replica, hibernates, and is dropped from another machine (R8)
story: |
  Its only member prepares and commits the drop in one step. The simulator's check wrongly expected
  two steps, as with several members.
seed: 3000125
lasts: 42s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1s, maintenance: 10s}
workload:
  - {database: shop/d1, at: 17083ms, node: n1}
faults:
  - {resize: database, at: 31623ms, node: n3, database: shop/d1, replicas: 1}
  - {drop: database, at: 38172ms, node: n3, database: shop/d1}
