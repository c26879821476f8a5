title: Wakes and creations wait for a slot, and none starves
story: |
  Each of three nodes may have four databases awake. Clients of two nodes wake databases faster than
  slots become free, so both have a queue. Clients of the third create databases, which needs a slot
  on all nodes at once. No request is rejected, and the creations do not wait until the queues end.
lasts: 40s
nodes: {count: 3, replication_factor: 3, max_databases: 4, hibernation_timeout: 10s, asleep: 60}
workload:
  - {database: old/d, among: 60, node: n1, at: 3s, until: 13s, every: 400ms, writes: 1}
  - {database: old/d, among: 60, node: n2, at: 3100ms, until: 13s, every: 400ms, writes: 1}
  - {database: old/new1, node: n3, at: 6s, writes: 1}
  - {database: old/new2, node: n3, at: 10s, writes: 1}
expect:
  - {answered: all}
  - {seen: wake refused}
  - {slowest: 5s, database: old/new1}
  - {slowest: 5s, database: old/new2}
final_clients: [nobody]
