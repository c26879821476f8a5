title: A member that has to leave loses its vote, just as the database is about to fall asleep
story: |
  n1 has removed the voter of n3. Before a list of members says so, the sleep takes a newer epoch.
  The database slept with a member that had no vote, and the next wake failed on that node. Now the
  leader's node takes back its vote for the sleep.
seed: 1
lasts: 12s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 5s, until: 6900ms, every: 100ms, node: n1}
  - {database: shop/orders, at: 11186ms, node: n3}
faults:
  - {decommission: node, at: 7979ms, node: n1, source: n3}
  - {slow: disk, at: {event: database idle}, node: n1, for: 1s, factor: 3}
expect:
  - {seen: sleep vetoed, at: 10s}
  - {seen: member left, at: 11s}
