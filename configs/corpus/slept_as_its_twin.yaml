title: A duplicate process under the same peer id stops for a sleep, and the original starts later (P41, P63)
story: |
  Found by the seed 90028 of the profile operators. The two processes have stores of their own. So the
  first one need not know for which sleep the second one stopped.
seed: 90028
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s, stop_timeout: 1s, maintenance: 10s}
workload:
  - {database: shop/d0, at: 40909ms, node: n4, until: 70s, every: 2s, writes: 0.6}
  - {database: shop/d0, at: 11109ms, node: n2, until: 70s, every: 9s, writes: 0.6}
  - {database: shop/d1, at: 40611ms, node: n4, until: 70s, every: 5s, writes: 0.6}
  - {database: shop/d1, at: 11029ms, node: n3, until: 70s, every: 2s, writes: 0.6}
faults:
  - {duplicate: node, at: 28451ms, node: n1}
  - {create: key, at: 45668ms, node: n4, key: k0}
  - {revoke: key, at: 46468ms, node: n3, key: k0}
  - {hold: out, at: 29773ms, node: n1, for: 3s}
  - {kill: rqlited, at: 39561ms, node: n4, for: 3s}
