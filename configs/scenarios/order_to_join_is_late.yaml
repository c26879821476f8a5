title: A database does not fall asleep while its new member has a place and no copy (F294, R44)
story: |
  n3 is gone for good, and n4 has just got its place. Nothing reaches n4 for four seconds, so it does
  not join yet. Nobody uses the database, but it stays awake. Asleep, it would have two copies for a
  long time, while every list says three. Then n2 is gone too, and nothing is missing.
seed: 294
lasts: 150s
nodes: {count: 5, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s, replace_after: 60s, late: [n5]}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
  - {database: myapp/users, node: n1, at: 140s, queries: 3}
faults:
  - {crash: machine, node: n3, at: 10s, back: never}
  - {partition: in, node: n1, side: [n4], at: {event: VotersRemoved}, for: 4s}
  - {crash: machine, node: n2, at: 120s, back: never}
expect:
  - {seen: copy complete, node: n4, at: 110s}
  - answered: all
