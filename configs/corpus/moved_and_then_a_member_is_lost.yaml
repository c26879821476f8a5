title: One of three members changes its port, and then another loses its disk (P42, F46)
story: |
  Shrunk from seed 3001978 of the profile cluster. A member changed its Raft port while the second's
  rqlited was paused, so no quorum accepted the new address. Then the second lost its disk. The
  third knew only the old address, and the two never reconnected.
seed: 3001978
lasts: 71s
nodes: {count: 5, replication_factor: 3, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 11s, node: n5, until: 42800ms, every: 150ms}
faults:
  - {steal: raft, at: {event: Write, nth: 4}, node: n1, database: shop/orders}
  - {pause: rqlited, at: 24860ms, node: n1, database: shop/orders, for: 45s}
  - {wipe: disk, at: 63189ms, node: n1}
  - {crash: machine, at: 58048ms, node: n5}
