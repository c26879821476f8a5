title: A new member restarts before it has joined (R44)
story: |
  n3 dies, and the database is in use. n4 has just learned that it is the replacement when it
  loses power. After its restart it still has no replica, so it requests to join.
seed: 45
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 9}
  - {database: myapp/users, node: n1, at: 28s, until: 55s, every: 1s}
faults:
  - {crash: machine, node: n3, at: 20s, back: never}
  - {crash: machine, node: n4, at: {event: new member}, back: 8s}
expect:
  - {seen: copy complete, node: n4, times: 1}
  - {seen: sleep sealed, after: 30s, times: 1}
  - answered: all
