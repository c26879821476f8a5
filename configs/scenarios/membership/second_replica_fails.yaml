title: The machine for a database's second replica dies while it joins
story: |
  A database is resized from one replica to two, and n2 loses power before it has caught up. It was
  not a voter yet, so n1 is still a quorum. Clients keep writing, and the database hibernates and
  wakes as before.
seed: 9
lasts: 40s
nodes: {count: 2, replication_factor: 1, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 12s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 30s, until: 31s, every: 50ms, writes: 1}
faults:
  - {resize: database, database: myapp/users, node: n1, replicas: 2, at: 6s}
  - {crash: machine, node: n2, at: {event: copy begun, after: 60ms}, back: never}
expect:
  - {seen: copy begun, node: n2, times: 1}
  - {acknowledged: 190, database: myapp/users}
  - {slowest: 1s}
  - {seen: hibernated, node: n1, after: 12s, at: 28s}
