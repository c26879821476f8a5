title: An exit and a record in one batch do not leak the HTTP port (R42)
story: |
  A member that has given up a wake learns in one batch that the others hibernate and that its
  process has exited. Its HTTP port is released after the first decision, and the simulator's check
  ran in between. It now runs after the whole batch.
seed: 30005425
lasts: 71s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 11s, node: n1, until: 54200ms, every: 400ms, writes: 0.3}
  - {database: shop/users, at: 11s, node: n2, until: 71s, every: 20s, takes: 3932ms}
  - {database: shop/orders, at: 13686ms, node: n3, writes: 0.3}
  - {database: shop/users, at: 11s, node: n3, until: 50150ms, every: 150ms}
  - {database: shop/orders, at: 11s, node: n4, until: 71s, every: 10s, takes: 2982ms}
  - {database: shop/users, at: 11s, node: n4, until: 71s, every: 7s}
  - {database: shop/users, at: 14102ms, node: n5, until: 71s, every: 5s, writes: 0.0}
  - {database: shop/orders, at: 11s, node: n5, until: 14800ms, every: 50ms, writes: 0.0}
  - {database: shop/users, at: 13610ms, node: n5, until: 71s, every: 15s}
  - {database: shop/orders, at: 15682ms, node: n5, until: 71s, every: 50ms, writes: 0.0, max_stale: 1s}
faults:
  - {rollback: store, at: 21491ms, node: n3, back: 5s}
  - {partition: both, at: 28630ms, node: n2, for: 300ms, side: [n3, n1]}
  - {partition: both, at: 26376ms, node: n2, for: 25s, side: [n4, n1, n5]}
  - {crash: machine, at: 48999ms, node: all}
  - {crash: machine, at: 19979ms, node: n3, back: 5s}
  - {crash: machine, at: 24945ms, node: all, back: 0}
  - {partition: both, at: {event: Probed, nth: 7, after: 5ms}, node: n3, for: 45s, side: [n2, n4]}
  - {crash: machine, at: 55600ms, node: all, back: 0}
  - {crash: machine, at: 40774ms, node: n2, back: 0}
  - {crash: machine, at: 50002ms, node: all, back: 20s}
  - {crash: machine, at: 43098ms, node: n4}
  - {partition: both, at: 27509ms, node: n1, for: 45s, side: [n5, n1, n4]}
  - {partition: both, at: 19120ms, node: n3, for: 25s, side: [n1, n5]}
  - {crash: machine, at: 33790ms, node: all, back: 20s}
  - {crash: machine, at: 24469ms, node: all, back: 0}
  - {remove: binary, at: {event: Used, nth: 3, after: 400ms}, node: n5, for: 45s}
  - {crash: machine, at: 57843ms, node: all, back: 5s}
  - {partition: both, at: 32621ms, node: n3, side: [n5]}
  - {backup: disk, at: 16715ms, node: n3}
  - {create: key, at: 17378ms, node: n3, key: k0}
  - {revoke: key, at: 22045ms, node: n5, key: k0}
  - {create: key, at: 26675ms, node: n4, key: k1}
