title: A member changes its port, and the quorum that could learn of it is lost (P42, F46)
story: |
  n3 restarts and finds its Raft port taken. n1 and n2 seem to be a quorum that can accept a new
  address, but n2's rqlited is paused, and then n2 loses its disk. n1 alone cannot change the
  configuration. So n3 returns to its old port, and the two are a quorum again.
seed: 1
lasts: 40s
nodes: {count: 4, replication_factor: 3}
workload:
  - {database: shop/orders, at: 11s, node: n4, until: 12s, every: 50ms, writes: 1}
  - {database: shop/orders, at: 38s, node: n4}
faults:
  - {pause: rqlited, at: 13s, node: n2, for: 45s}
  - {steal: raft, at: 13s, node: n3, for: 8s}
  - {crash: machine, at: 13s, node: n3, back: 500ms}
  - {wipe: disk, at: 20s, node: n2, back: 500ms}
expect:
  - {seen: port replaced, node: n3, at: 18s}
  - {seen: start postponed, node: n3, after: 20s}
  - {answered: all}
  - {acknowledged: 20, database: shop/orders}
