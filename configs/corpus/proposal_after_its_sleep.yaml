title: The record of a sleep overtakes its proposal (P33)
story: |
  Shrunk from seed 6001497 of the profile cluster. Messages to two of five members are held while
  the others hibernate. Then the record overtakes the proposal. A member began to follow the sleep
  and then voted for it. It stayed awake alone with an open gate, and could serve no strong read.
seed: 6001497
lasts: 71s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 25306ms, node: n2, until: 71s, every: 2500ms, queries: 3}
  - {database: shop/users, at: 11s, node: n4, writes: 0.0}
  - {database: shop/users, at: 11029ms, node: n5, until: 71s, every: 2500ms, queries: 20}
  - {database: shop/orders, at: 37743ms, node: n2, takes: 2s}
faults:
  - {hold: both, at: 41759ms, node: n3, for: 45s, side: [n3, n4]}
