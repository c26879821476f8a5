title: A creation is acknowledged while one member has no quorum (P13, P33)
story: |
  A majority of the members sees all chosen voters, so the creation succeeds. The third loses its
  quorum before it can serve, and the others hibernate without it. It follows them, and serves after
  the next wake.
seed: 60925
lasts: 64s
nodes: {count: 3, replication_factor: 3, health_interval: 500ms, drift: 200, hibernation_timeout: 6s}
workload:
  - {database: shop/users, at: 11270ms, node: n2, until: 40970ms, every: 900ms, writes: 0.0}
  - {database: shop/orders, at: 46616ms, node: n3, until: 64s, every: 3s, writes: 1.0}
  - {database: shop/users, at: 35068ms, node: n3, until: 41068ms, every: 300ms, writes: 1.0}
  - {database: shop/orders, at: 23266ms, node: n1, writes: 1.0}
faults:
  - {hold: both, at: {event: Start, nth: 5}, node: n2, for: 300ms, back: 20s, factor: 50, side: [n3]}
  - {crash: machine, at: {event: ProcessReady, nth: 2, after: 5ms}, node: n3, for: 2s, back: 20s, factor: 5}
expect:
  - {seen: "database created"}
