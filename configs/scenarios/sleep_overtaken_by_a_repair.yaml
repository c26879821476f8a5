title: A repair begins just as the gates close for a sleep (F323)
story: |
  A database should have four replicas, but the fourth machine is down. When it is back, the
  leader's node admits it just as the others have voted for a sleep. The repair has the newer epoch,
  so the sleep is aborted. The members reopen their gates at once instead of waiting for a commit,
  and hibernate right after the repair.
seed: 20
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 8502ms, node: n2}
  - {database: shop/orders, at: 15377ms, node: n3}
  - {database: shop/orders, at: 12827ms, node: n1}
faults:
  - {crash: machine, at: 9132ms, node: n1, back: 8586ms}
  - {partition: in, at: {event: "copy begun"}, node: n4, for: 200us, side: [n4]}
  - {resize: database, at: {event: "member replaced"}, node: n3, database: shop/orders, replicas: 4}
expect:
  - {seen: sleep vetoed, after: 30s, at: 31s}
  - {state: hibernating, database: shop/orders, at: 38s}
