title: The only voter is elected again while the second member is still joining
story: |
  A database grows from one replica to three. The second member has its copy, and the record counts
  it, but its rqlited restarts slowly. So the leader finds no majority, and steps down. The new member
  cannot join without a leader, so its node has to support the pre-vote before its rqlited is up.
nodes:
  count: 3
  replication_factor: 1
  health_interval: 1s
  hibernation_timeout: 10s
workload:
  - {database: shop/orders, at: 4s, every: 200ms, until: 30s, writes: 0.7}
faults:
  - {resize: database, database: shop/orders, replicas: 3, at: 10s}
  - {slow: start, node: n3, at: {event: copy ready}, for: 1500ms}
expect:
  - {seen: leader steps down}
  - {seen: copy complete, times: 2, at: 25s}
  - {slowest: 1s}
