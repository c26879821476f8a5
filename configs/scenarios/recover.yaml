title: An operator recovers a database after two of its machines have died (F67, R68)
story: |
  n2 and n3 die, so the database is unavailable and nothing repairs it. The scenario sends what
  `torpor recover` sends: both nodes are retired, and the last member drops the database without a
  quorum. The name is free at once, and gets three replicas on the remaining machines. (The command
  also restores the rows, which tests on real nodes show.)
seed: 67
lasts: 60s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
  - {database: myapp/users, node: n4, at: 45s, queries: 3}
faults:
  - {crash: machine, node: n2, at: 6s, back: never}
  - {crash: machine, node: n3, at: 6s, back: never}
  - {retire: node, node: n1, source: n2, at: 30s}
  - {retire: node, node: n1, source: n3, at: 30s}
  - {drop: database, database: myapp/users, node: n1, at: 35s}
expect:
  - {never: replacement needed}
  - {seen: database dropped, after: 35s, at: 40s}
  - {seen: database created, times: 2}
  - {processes: 3, at: 47s}
