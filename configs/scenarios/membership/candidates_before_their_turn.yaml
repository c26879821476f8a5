title: A database is resized to five before its third member is a voter
story: |
  n4 replaces n2, but its join order is lost. Just then an operator requests five replicas. Both new
  candidates request to join, and so does n4. Two voters are no majority of four, so n4 must join
  first.
seed: 1
lasts: 45s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n4, queries: 3}
  - {database: shop/orders, at: 17291ms, node: n2, queries: 3}
  - {database: shop/orders, at: 16437ms, node: n4, queries: 3}
  - {database: shop/orders, at: 14268ms, node: n2, queries: 3}
  - {database: shop/orders, at: 10402ms, node: n2, queries: 3}
  - {database: shop/orders, at: 16904ms, node: n4, queries: 3}
  - {database: shop/orders, at: 22986ms, node: n4, writes: 0.0, cold: true}
  - {database: shop/orders, at: 11701ms, node: n4, cold: true}
  - {database: shop/orders, at: 21479ms, node: n1}
faults:
  - {partition: both, at: 8998ms, node: n2, for: 10818ms}
  - {partition: in, at: {event: RemoveVoters, after: 5ms}, node: n1, for: 4s, side: [n1, n5]}
  - {resize: database, at: {event: VotersRemoved, after: 50ms}, node: n1, database: shop/orders, replicas: 5}
expect:
  - {seen: copy complete, node: n4}
  - {seen: copy complete, node: n2}
  - {seen: copy complete, node: n5}
