title: A database is dropped by the members of its old list (R8, P6)
story: |
  n1 has written a list in which n4 has the place of n3, and is cut off before anybody else has
  stored it. So that list does not count, and n2 and n3 are a majority that can drop the database.
seed: 1
lasts: 30s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 7368ms, node: n1, queries: 3}
  - {database: shop/orders, at: 11769ms, node: n3}
  - {database: shop/orders, at: 10459ms, node: n2}
  - {database: shop/orders, node: n1, at: {event: repair begun}}
faults:
  - {partition: out, at: 9736ms, node: n3, for: 9774ms}
  - {partition: both, at: {event: RemoveVoters, after: 5ms}, node: n1, for: 8s, side: [n1]}
  - {drop: database, at: {event: "new member", after: 2ms}, node: n4, database: shop/orders}
expect:
  - {seen: database dropped, at: 26s}
  - {never: database dropped, node: n1}
