title: A coordinator's successor arrives after another member has taken over (H4)
story: |
  The messages of n1 are delayed once it has chosen its successor. n2 takes over in a higher epoch.
  The late requests of n1 are rejected, so it publishes nothing.
seed: 2
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s, leader: n1}
workload:
  - {database: shop/orders, at: 2s}
  - {database: shop/orders, node: n2, at: 4s, every: 200ms, until: 28s, writes: 0.7}
faults:
  - {restore: earlier, times: 5, database: shop/orders, node: n1, at: 10s}
  - {hold: both, node: n1, side: [n1], at: {event: Fetch, nth: 2}, for: 4s}
expect:
  - {seen: reconfiguration resumed, after: 10s, at: 16s}
  - {seen: generation begun, node: n1, after: 10s, at: 20s}
