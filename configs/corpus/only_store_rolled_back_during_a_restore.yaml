title: The store of the only member is rolled back while a restore has fenced it
story: |
  The member may have forgotten what it has accepted, so it does not count, and the restore never
  finishes.
known_failure:
  error: "answers a strong read of a healed world with: wake-timeout"
  limitation: A restore that has stopped a database needs a majority of intact members to finish.
seed: 3
lasts: 11484375us
nodes: {count: 4, replication_factor: 3, health_interval: 1s}
workload:
  - {database: shop/orders, at: 4393ms, node: n2}
faults:
  - {restore: earlier, at: 10s, node: n4, database: shop/orders}
  - {restore: earlier, at: 10s, node: n1, database: shop/orders}
  - {backup: disk, at: 6s, node: n1}
  - {rollback: store, at: {event: Fetch, nth: 4, after: 5ms}, node: n1}
  - {resize: database, at: 6s, node: n1, database: shop/orders, replicas: 1}
