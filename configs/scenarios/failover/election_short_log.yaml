title: A candidate with a short log loses, and the next member wins
story: |
  n3 misses the last writes of the leader n1, whose machine then loses power. A query waits at n3,
  so n3 campaigns, and loses. n2 tries next, and is elected before Raft's timer has run out.
seed: 4
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 7900ms, queries: 3, writes: 1.0}
  - {database: shop/orders, node: n3, at: 8002ms, writes: 0.0}
faults:
  - {partition: both, node: n3, at: 7850ms, for: 151ms}
  - {crash: machine, node: n1, at: 8s, back: never}
expect:
  - {seen: election started, node: n3, after: 8s, at: 8600ms, times: 1}
  - {seen: election started, node: n2, after: 8600ms, at: 9s, times: 1}
  - {seen: election started, after: 8s, times: 2}
  - {acknowledged: 4, database: shop/orders}
  - {answered: all}
