title: A record reveals a rollback just after the third member's heartbeat (P71)
story: |
  n1 is rolled back while n3 is cut off. When n3 returns, n1 and n2 elect a leader that lacks its
  writes. Then n3's heartbeat reaches n1, and a record shows n1 its rollback before n3 can report it.
  n1 has not merged n3's directory yet, so n3 is a suspect, and keeps its writes aside.
seed: 2727893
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
  - {seen: writes kept aside, node: n3, database: shop/orders}
