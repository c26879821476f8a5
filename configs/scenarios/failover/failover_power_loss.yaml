title: The leader's machine loses power while a client waits
story: |
  The other members cannot reach it for as long as its lease lasts. They elect another leader before
  Raft's timer, which takes at least a second, has run out.
seed: 4
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 8010ms, writes: 1.0}
faults:
  - {crash: machine, node: n1, at: 8s, back: 3s}
expect:
  - {seen: election started, node: n2, after: 8s, times: 1}
  - {slowest: 900ms}
  - {answered: all}
