title: The database hibernates before its new member has joined (R44)
story: |
  n3 is dead, and n4 was named in its place while a client used the database. n4 loses power during
  its copy, and the database hibernates with two replicas. So n4 reports that it has no data, and
  gets it without a wake. Much later n2 dies too, and nothing is lost.
seed: 45
lasts: 250s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 30s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 9}
  - {database: myapp/users, node: n1, at: 200s, queries: 3}
  - {database: myapp/users, node: n1, at: {event: repair begun}}
faults:
  - {crash: machine, node: n3, at: 20s, back: never}
  - {crash: machine, node: n4, at: {event: copy begun}, back: 60s}
  - {crash: machine, node: n2, at: 180s, back: never}
expect:
  - {seen: member replaced}
  - {seen: generation begun, node: n4, at: 170s}
  - answered: all
