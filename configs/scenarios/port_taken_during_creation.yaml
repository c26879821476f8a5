title: A member's port is taken before its first start (P12, P42)
story: |
  The Raft port of n5 is taken just as a database is created. The other four serve it. n5 has
  bootstrapped like them, so it moves to another port as any member would, and needs no copy.
seed: 7
lasts: 60s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 11s, node: n5}
faults:
  - {steal: raft, at: 10s, node: n5, for: 1m}
expect:
  - {seen: port replaced, node: n5}
  - {never: copy begun}
  - {answered: all}
