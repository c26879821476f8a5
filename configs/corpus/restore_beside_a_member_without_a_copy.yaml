title: A restore fences four members, of which one has no copy yet, and another is rolled back
story: |
  n4 has just been admitted when the restore begins, and the store of n2 is rolled back during it.
  The two members that count are no majority of four, so the restore never finishes.
known_failure:
  error: "answers a strong read of a healed world with: members-unheard"
  limitation: A restore that has stopped a database needs a majority of intact members to finish.
seed: 1
lasts: 22968750us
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
