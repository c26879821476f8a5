title: A creation and a wake do not wait for Raft's timer
story: |
  Raft's own timer would start an election after one to two seconds. At the creation and at the wake,
  one member campaigns as soon as its rqlited is up.
seed: 1
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 10s, writes: 1.0}
expect:
  - {state: hibernating, database: shop/orders, at: 9s}
  - {seen: election started, at: 3s, times: 1}
  - {seen: election started, after: 10s, times: 1}
  - {slowest: 250ms}
  - {answered: all}
