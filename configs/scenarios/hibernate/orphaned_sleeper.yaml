title: A member stops for a sleep that the others abort, and misses the abort (P33)
story: |
  n2 and n3 are cut off from n1 just as all stop. A client wakes n1 before n2 has reported its stop,
  and n2 cannot be notified. Once n2 learns of a replica that runs in a newer epoch, it starts, and
  the three hibernate together again.
seed: 1282
lasts: 64s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 38445ms, node: n2, queries: 20, writes: 0.0}
  - {database: shop/users, at: 33387ms, node: n1, until: 64s, every: 3s}
  - {database: shop/users, at: 9905ms, node: n3, until: 35105ms, every: 900ms, writes: 0.0}
faults:
  - {partition: both, at: {event: Snapshot, nth: 5}, node: n2, for: 8s, back: 0, factor: 50, side: [n3, n2]}
  - {partition: both, at: 40651ms, node: n2, for: 300ms, factor: 5, side: [n3, n2]}
expect:
  - {seen: woken}
