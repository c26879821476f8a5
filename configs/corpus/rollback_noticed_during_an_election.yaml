title: A rollback is noticed in the milliseconds of an election (P71)
story: |
  n1 is rolled back while n3 is cut off. Its rqlited gives n2 its vote before its node knows of that
  election. So n1 counts its replica as stale, and n2 wins all the same, without n3's writes.
known_failure:
  error: are neither on n1 nor kept aside
  limitation: Restoring a node's data directory from an older copy can take later writes out of a database,
seed: 23
lasts: 45s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 4, writes: 0.8}
  - {database: shop/orders, at: 19035ms, node: n3, queries: 4, writes: 0.8}
  - {database: shop/orders, at: 19556ms, node: n1, queries: 4, writes: 0.8, strong: true}
  - {database: shop/orders, at: 36s, node: n3}
  - {database: shop/users, at: 4s, node: n3, queries: 4, writes: 0.8}
  - {database: shop/users, at: 19035ms, node: n3, queries: 4, writes: 0.8}
  - {database: shop/users, at: 19556ms, node: n1, queries: 4, writes: 0.8}
  - {database: shop/users, at: 36s, node: n3}
faults:
  - {backup: disk, at: 17938ms, node: n1}
  - {crash: machine, at: 12289ms, node: n2, back: 22286ms}
  - {rollback: disk, at: 30s, node: n1, back: 3164ms}
  - {partition: both, at: 27653ms, node: n3, for: 12267ms}
