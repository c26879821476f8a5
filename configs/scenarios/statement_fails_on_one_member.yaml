title: One member's SQLite refuses a statement, and goes on with the next (F103)
story: |
  Memory is short on n3 for a moment. The row is acknowledged, since the log has it, and two copies
  have it too; the third lacks it, and nothing says so. When the database is about to fall asleep
  the copies are compared. n3 ends its rqlited without a snapshot and applies its log again; the
  next sleep is sealed. Then n3's copy alone is left of those that a client can reach, with n2's:
  every row is there.
seed: 1
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 1s, every: 400ms, until: 6s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 40s, every: 500ms, until: 45s, writes: 0.5, strong: true}
faults:
  - {fail: statement, at: 3s, node: n3}
  - {crash: machine, at: 35s, node: n1, back: 20s}
expect:
  - {seen: copies differ, times: 1}
  - {seen: instance died, node: n3}
  - {seen: sleep sealed, at: 35s}
  - acknowledged: 15
