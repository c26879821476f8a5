title: A member that looks after a birth each three seconds puts off its own start each time (F46, P13)
story: |
  Found by the seed 8002552 of the profile cluster, shrunk. The founder was killed, its rqlited
  cannot be executed for a while, its port is taken for a while. The backoff had grown beyond three
  seconds, and each look at the birth set it anew: when all was well again it never started.
seed: 8002552
lasts: 62125ms
nodes: {count: 4, replication_factor: 3, hibernation_timeout: 10s, heartbeat: 1s}
workload:
  - {database: shop/orders, at: 11s, node: n1}
  - {database: shop/users, at: 11s, node: n4}
faults:
  - {steal: raft, at: 44513ms, node: n1, database: shop/orders, for: 8s}
  - {kill: node, at: 13065ms, node: n1}
  - {remove: binary, at: {event: "birth confirmed", nth: 2, after: 60ms}, node: n1, for: 45s}
