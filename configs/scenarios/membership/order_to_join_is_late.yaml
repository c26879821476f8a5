title: A database stays awake while its new member has no replica (R44)
story: |
  n4 has just replaced the dead n3, but its join order is lost, so it must request another. The
  database is unused but stays awake. Otherwise it would have two replicas until its next wake,
  while every list shows three.
seed: 2
lasts: 100s
nodes: {count: 4, replication_factor: 3, health_interval: 3s, hibernation_timeout: 100ms, replace_after: 60s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
  - {database: myapp/users, node: n1, at: {event: repair begun}}
faults:
  - {crash: machine, node: n3, at: 10s, back: never}
  - {partition: in, node: n1, side: [n4], at: {event: VotersRemoved}, for: 2500ms}
expect:
  - {state: replacing, database: myapp/users, node: n1, at: 83s}
  - {seen: copy complete, node: n4}
  - {seen: hibernated, after: 20s, times: 1}
