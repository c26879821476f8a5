title: The database hibernates before its new member has joined (R44, F64)
story: |
  n3 is dead, and n4 was named in its place. n1 restarts just before it would admit n4. The database
  hibernates with two replicas, while the others take n4 to be complete. So n4 requests a wake and
  catches up. Much later n2 dies too, and nothing is lost.
seed: 45
lasts: 250s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 30s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 9}
  - {database: myapp/users, node: n1, at: 200s, queries: 3}
faults:
  - {crash: machine, node: n3, at: 20s, back: never}
  - {crash: machine, node: n1, at: {event: member readmitted}, back: 12s}
  - {crash: machine, node: n2, at: 180s, back: never}
expect:
  - {seen: copy complete, at: 170s}
  - answered: all
