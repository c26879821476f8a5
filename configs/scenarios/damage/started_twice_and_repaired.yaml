title: A node is started a second time, and a repair gives the second process a replica (P12, P63)
story: |
  The second process of n3 has an empty store, so the hibernating database is repaired. The next
  generation has one node id for n3, and both processes learn of it. The first one has forgotten
  nothing, but must not bootstrap too: the two would vote and acknowledge as one member. A client
  of it wakes the database before the heartbeats have revealed the two processes.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 4s, queries: 3}
  - {database: shop/orders, node: n3, at: {event: generation begun, after: 100ms}}
faults:
  - {duplicate: node, node: n3, at: 16s}
expect:
  - {seen: generation begun, node: n3, after: 16s, at: 18s}
