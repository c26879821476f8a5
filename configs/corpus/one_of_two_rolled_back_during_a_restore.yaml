title: One of two members is rolled back while a restore has fenced the database
story: |
  The database has two replicas, and the disk of n1 is put back during a restore. So n1 is a lost
  node. n2 alone is no majority, and the operator recovers the database, as the message of n1 says.
seed: 18
lasts: 35s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s}
workload:
  - {database: shop/orders, at: 4s, node: n2, until: 11s, every: 200ms}
  - {database: shop/orders, at: 33s, node: n1, writes: 1}
faults:
  - {backup: disk, at: 6s, node: n1}
  - {resize: database, at: 7s, node: n1, database: shop/orders, replicas: 2}
  - {restore: earlier, at: 12s, node: n2, database: shop/orders}
  - {rollback: disk, at: {event: fenced}, node: n1, back: 5s}
  - {recover: database, at: 25s, node: n2, database: shop/orders}
expect:
  - {seen: store rolled back, node: n1}
  - {seen: recovered, after: 25s}
  - {answered: all}
