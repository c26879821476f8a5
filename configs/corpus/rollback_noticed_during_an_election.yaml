title: A witness returns, and wakes a database before it has checked a rolled-back store (P71)
story: |
  n1 is rolled back while n3 is cut off. The first message of n3 is a wake intent. n1 once started
  its rqlited at that, and n2 won with its vote, without the writes of n3. Now n1 waits for the check.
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
expect:
  - {never: its new leader lacks committed rows}
  - {seen: store rolled back, node: n1, at: 40020ms}
