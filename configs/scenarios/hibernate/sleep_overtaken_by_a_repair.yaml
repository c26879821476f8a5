title: A repair begins just as the gates close for a sleep
story: |
  n1 and n3 have voted for a sleep, whose proposal to n2 is delayed. Then an operator at n2 wants a
  fourth replica. The repair has the newer epoch, so the sleep is aborted. The members reopen their
  gates at once instead of waiting for a commit, and hibernate right after the repair.
lasts: 25s
nodes: {count: 4, replication_factor: 3, leader: n2, health_interval: 2s}
workload:
  - {database: shop/orders, at: 5s, node: n2}
faults:
  - {hold: in, at: {event: database idle}, node: n2, source: n1, for: 5s}
  - {resize: database, at: {event: database idle, after: 100ms}, node: n2, database: shop/orders, replicas: 4}
expect:
  - {seen: sleep vetoed, node: n3, at: 15s}
  - {seen: copy complete, node: n4, at: 18s}
  - {state: hibernating, database: shop/orders, at: 20s}
