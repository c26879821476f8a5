title: A database does not fall asleep while its new member has a place and no copy (F294, R44)
story: |
  n3 is gone for good, and n4 has just got its place. The order to join is lost, so n4 has to ask
  again. Nobody uses the database, but it stays awake. Asleep, it would have two copies until its
  next wake, while every list says three.
seed: 2
lasts: 100s
nodes: {count: 4, replication_factor: 3, health_interval: 3s, hibernation_timeout: 100ms, replace_after: 60s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
faults:
  - {crash: machine, node: n3, at: 10s, back: never}
  - {partition: in, node: n1, side: [n4], at: {event: VotersRemoved}, for: 20ms}
expect:
  - {seen: copy complete, node: n4}
  - {seen: hibernated, after: 20s, times: 1}
