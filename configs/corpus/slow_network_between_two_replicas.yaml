title: Two replicas on a network that delays, duplicates and loses messages
story: |
  Shrunk from seed 4 of the profile cluster. Late and duplicated messages left one member running
  without a quorum and the other hibernating, and nothing repaired that.
seed: 4
lasts: 71s
nodes: {count: 7, replication_factor: 2}
workload:
  - {database: shop/orders, at: 15743ms, node: n1, until: 71s, every: 5s}
  - {database: shop/users, at: 12664ms, node: n2, until: 71s, every: 20s, takes: 3731ms}
  - {database: a_b/c, at: 11s, node: n2, until: 71s, every: 20s}
  - {database: shop/orders, at: 11s, node: n2, until: 71s, every: 15s, queries: 3}
  - {database: a_b/c, at: 55062ms, node: n3}
  - {database: a_b/c, at: 37693ms, node: n3, until: 71s, every: 5s}
  - {database: shop/orders, at: 15172ms, node: n3, until: 71s, every: 10s, writes: 0.0, takes: 1204ms}
  - {database: shop/users, at: 14283ms, node: n4, until: 71s, every: 10s, writes: 0.0, takes: 962ms}
  - {database: shop/users, at: 11s, node: n5, queries: 20}
  - {database: a_b/c, at: 21490ms, node: n6, until: 71s, every: 7s, queries: 3}
  - {database: shop/orders, at: 11s, node: n7, until: 57s, every: 400ms}
faults:
  - {disturb: network, at: 46788ms, node: n1, for: 45s, twice: 0.1, slowest: 2s}
  - {disturb: network, at: 16028ms, node: n3, loss: 0.05}
