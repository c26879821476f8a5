title: A restore fences four members, of which one has no copy yet, and another is rolled back
story: |
  n4 has just been admitted when the restore begins, and the store of n2 is rolled back during it.
  So n2 is a lost node. The two members that have data are no majority of four, and the operator
  recovers the database, as the message of n2 says.
seed: 1
lasts: 50s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 4879ms, node: n1}
faults:
  - {kill: node, at: {event: "reconfiguration resumed", after: 5ms}, node: n4}
  - {crash: machine, at: {event: ReadLogEnd}, node: n1, back: 25s}
  - {backup: disk, at: 6s, node: n2}
  - {rollback: store, at: {event: Fetch, nth: 2, after: 2ms}, node: n2}
  - {resize: database, at: 6s, node: n3, database: shop/orders, replicas: 4}
  - {restore: earlier, at: {event: RemoveVoters, after: 1ms}, node: n1, database: shop/orders, key: again}
  - {hold: both, at: {event: RemoveVoters, after: 1ms}, node: n1, for: 3s, side: [n1, n2]}
  - {recover: database, at: 40s, node: n3, database: shop/orders}
expect:
  - {seen: store rolled back, node: n2}
  - {seen: recovered, after: 40s}
