title: A member still works on the seal request of an earlier sleep (P31)
story: |
  All have voted for a sleep, and n2 gets a seal request. It is cut off before it has the leader's
  last entry, so it keeps polling, and the others abort that sleep. Back again, n2 votes for the
  next sleep and receives the entry. It must not respond, because there is no request in this epoch.
  Such a response once made n1 commit without the vote of n3, which was live.
seed: 9
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4385ms, node: n2, queries: 3}
  - {database: shop/orders, at: 7679ms, node: n1}
faults:
  - {partition: both, at: {event: database idle, after: 19ms}, node: n2, for: 5886ms}
  - {partition: both, at: 10811ms, node: n3, for: 12s, source: n1}
expect:
  - {never: sleep committed, at: 16s}
  - {state: hibernating, database: shop/orders, at: 39s}
