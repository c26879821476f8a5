title: Two heartbeats are reordered, and the next one corrects that
story: |
  n3 restarts, syncs, and reports that it is done. The network is disturbed, and n1 receives the two
  heartbeats in the wrong order. For one interval it considers n3 still syncing, and not eligible as
  a coordinator. A world counts as healed only after that.
seed: 50000000
lasts: 71s
nodes: {count: 7, replication_factor: 2, hibernation_timeout: 1s}
workload:
  - {database: shop/users, at: 21050ms, node: n1, until: 71s, every: 4s, queries: 3}
  - {database: shop/users, at: 11s, node: n1}
  - {database: shop/users, at: 14112ms, node: n1, until: 21262ms, every: 50ms}
  - {database: shop/users, at: 11817ms, node: n2, until: 71s, every: 7s}
  - {database: shop/orders, at: 12659ms, node: n2}
  - {database: shop/orders, at: 55123ms, node: n2, until: 71s, every: 5s, takes: 3451ms}
  - {database: shop/orders, at: 11421ms, node: n3, until: 15881ms, every: 20ms}
  - {database: shop/orders, at: 11s, node: n4}
  - {database: shop/orders, at: 11s, node: n4, until: 71s, every: 1s, writes: 0.0}
  - {database: shop/orders, at: 56438ms, node: n5}
  - {database: shop/orders, at: 28578ms, node: n6, until: 71s, every: 7s, queries: 20, writes: 0.0}
  - {database: shop/orders, at: 11s, node: n7, until: 71s, every: 15s, queries: 3}
faults:
  - {crash: machine, at: 29572ms, node: n1, back: 5s}
  - {kill: node, at: 65785ms, node: n3, back: 0}
  - {disturb: network, at: 58917ms, node: n7, for: 25s, twice: 0.1, slowest: 2s}
  - {crash: machine, at: 61469ms, node: n4, back: 0}
