title: A replica that its log cannot repair is rebuilt
story: |
  n3 misses a row, as in statement_fails_on_one_member, but a snapshot truncates the log before that
  is detected. After replaying its log, n3 still differs from the others. So its data is set
  aside and it is rebuilt under a new node id. The next sleep is sealed, and no acknowledged
  write is lost.
nodes: {count: 3, replication_factor: 3, leader: n1, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 1s, every: 25ms, until: 8s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 40s, every: 500ms, until: 45s, writes: 0.5, strong: true}
faults:
  - {fail: statement, at: 3s, node: n3}
expect:
  - {seen: log replayed, node: n3, times: 1}
  - {seen: replica set aside, node: n3, times: 1}
  - {seen: copy complete, node: n3, at: 20s, times: 1}
  - {seen: sleep sealed, after: 16s, at: 35s}
  - {state: active, database: myapp/users, node: n3, at: 43s}
  - acknowledged: 50
  - answered: all
