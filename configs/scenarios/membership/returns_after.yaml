title: A machine comes back long after it was replaced (R44, P53)
story: |
  n3 returns with its old replica while the database hibernates, and later gets a query for it. The
  old replica is discarded, and the current members serve the query.
seed: 48
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 25s, every: 100ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 70s, until: 72s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: 50s}
expect:
  - {seen: member replaced, times: 1}
  - {seen: replaced here, node: n3, times: 1}
  - {acknowledged: 150, database: myapp/users}
  - answered: all
