title: A database is created by its first query
story: |
  myapp/users does not exist until a client inserts a row. The node coordinates the creation,
  bootstraps a Raft group of one, opens the gate and responds. A few more writes and reads follow.
seed: 1
lasts: 4s
nodes: {hibernation_timeout: 1m}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 2s, until: 3s, every: 100ms, writes: 0.5}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {between: create request received, and: database created, database: myapp/users, within: 10s}
  - {state: active, database: myapp/users, at: 4s}
  - {answered: all, database: myapp/users}
  - {acknowledged: 3, database: myapp/users}
  - {slowest: 1s}
