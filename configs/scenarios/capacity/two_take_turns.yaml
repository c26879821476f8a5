title: Two members with failed starts do not keep missing each other
story: |
  Both rqlited of a database with two replicas die while the binary is missing, so both members back
  off. When the binary is back, one starts, but has no quorum and is killed at its deadline. It
  restarts at once, without the backoff of a failed start, and so overlaps with the other.
seed: 7
lasts: 110s
nodes: {count: 2, replication_factor: 2, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 11s, node: n1, writes: 1}
  - {database: shop/orders, at: 74s, node: n2}
faults:
  - {remove: binary, at: 20s, node: n1, for: 45s}
  - {remove: binary, at: 20s, node: n2, for: 39s}
  - {kill: rqlited, at: 21s, node: n1, database: shop/orders}
  - {kill: rqlited, at: 25s, node: n2, database: shop/orders}
expect:
  - {seen: started again}
  - {answered: 2, database: shop/orders}
