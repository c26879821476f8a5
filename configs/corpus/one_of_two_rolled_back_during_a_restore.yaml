title: One of two members is rolled back while a restore has fenced the database
story: |
  Several restores follow each other while the database shrinks to two replicas. The disk of n1 is
  put back during the last one. n2 alone is no majority, so that restore never finishes.
known_failure:
  error: does not answer a strong read within 10 s
  limitation: A restore that has stopped a database needs a majority of intact members to finish.
seed: 18
lasts: 22968750us
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s, replace_after: 4s}
workload:
  - {database: shop/orders, at: 4127ms, node: n1, until: 70s, every: 50ms}
  - {database: shop/orders, at: 4570ms, node: n2, writes: 0.7}
faults:
  - {restore: earlier, at: 10s, node: n2, database: shop/orders, key: again}
  - {restore: undo, at: {event: Start, nth: 3, after: 5ms}, node: n1, database: shop/orders}
  - {restore: undo, at: 10s, node: n2, database: shop/orders}
  - {restore: earlier, at: 9568ms, node: n1, database: shop/orders}
  - {fill: disk, at: {event: Terminate, nth: 2, after: 5ms}, node: n1, for: 1500ms}
  - {slow: disk, at: {event: fenced, nth: 3}, node: n1, for: 1500ms}
  - {disturb: network, at: {event: Terminate, nth: 4}, node: n1, for: 25s, loss: 0.2, twice: 0.2, slowest: 80ms}
  - {backup: disk, at: {event: "reconfiguration resumed"}, node: n1}
  - {rollback: disk, at: {event: fenced, nth: 4}, node: n1, back: 5s}
  - {resize: database, at: 12s, node: n1, database: shop/orders, replicas: 2}
