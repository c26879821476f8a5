title: Members become idle milliseconds apart, and each proposal is too early for one (P31)
story: |
  Shrunk from seed 8000731 of the profile cluster. After an aborted sleep the coordinator kept its
  view of who was idle, and proposed again at the first report. The last member was not idle yet and
  vetoed. It did not back off like the others, so it was first in the next round, and this repeated
  for ever.
seed: 8000731
lasts: 71s
nodes: {count: 5, replication_factor: 3, drift: 200, hibernation_timeout: 10s}
workload:
  - {database: shop/users, at: 11s, node: n2, until: 71s, every: 4s}
  - {database: a_b/c, at: 11s, node: n3}
  - {database: shop/orders, at: 46559ms, node: n3}
  - {database: shop/orders, at: 11s, node: n4, until: 71s, every: 5s}
  - {database: shop/orders, at: 13900ms, node: n5}
  - {database: shop/orders, at: 65641ms, node: n3}
faults:
  - {kill: rqlited, at: 62483ms, node: n2, database: shop/orders}
  - {slow: disk, at: 15850ms, node: n5, for: 25s, factor: 50}
