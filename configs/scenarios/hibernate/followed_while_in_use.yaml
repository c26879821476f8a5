title: A member learns of a missed sleep while a query is in flight (P33, P30)
story: |
  n1's node process is paused, while its workers and its rqlited keep running. The other members
  hibernate the database without it several times. When n1 learns of that, it has a query in flight.
  It closes its gates, and stops only once they have drained, or not at all. The other rqlited
  processes are killed shortly before, so that n1 leads and runs that query itself.
seed: 3
lasts: 90s
nodes: {count: 5, replication_factor: 3, skew: 600s, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 43687ms, node: n1, until: 90s, every: 2500ms}
  - {database: shop/orders, at: 20807ms, node: n1, until: 90s, every: 20s, writes: 0.0, takes: 3811ms}
  - {database: shop/orders, at: 11s, node: n1, until: 90s, every: 10s, takes: 881ms}
  - {database: shop/orders, at: 15712ms, node: n2, until: 90s, every: 2500ms, queries: 3}
  - {database: shop/orders, at: 28708ms, node: n3, until: 90s, every: 7s, queries: 20}
  - {database: shop/orders, at: 15491ms, node: n4, until: 90s, every: 15s, writes: 0.0}
  - {database: shop/orders, at: 11636ms, node: n5, until: 90s, every: 5s, writes: 0.0, takes: 1847ms}
faults:
  - {hold: in, at: 30626ms, node: n5, for: 40374ms, side: [n1]}
  - {pause: node, at: 15262ms, node: n1, database: shop/orders, for: 45s}
  - {kill: rqlited, at: 69s, node: n2}
  - {kill: rqlited, at: 69s, node: n3}
expect:
  - {seen: sleep not followed, node: n1}
