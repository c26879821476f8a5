title: A candidate returns with a copy that it has begun, after another has become the second member
story: |
  A database grows from one replica to three, and both new machines lose power while they copy. n3
  is back first and gets its vote. n2 is not one of the two members, so it requests to join.
seed: 1
lasts: 60s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, node: n1, at: 13s, writes: 1}
  - {database: myapp/users, node: n1, at: 25s, until: 50s, every: 1s}
faults:
  - {resize: database, database: myapp/users, node: n1, replicas: 3, at: 6s}
  - {crash: machine, node: n3, at: 6050ms, back: 20s}
  - {crash: machine, node: n2, at: {event: copy begun, after: 3ms}, back: 20s}
expect:
  - {seen: copy complete, node: n3, times: 1}
  - {seen: copy complete, node: n2, times: 1}
