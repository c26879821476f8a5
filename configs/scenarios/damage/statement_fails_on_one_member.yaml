title: A statement fails in SQLite on one member only
story: |
  Memory is briefly short on n3. The write is acknowledged because it is in the log, but n3's
  replica silently lacks the row. The comparison before the next sleep detects that. n3 stops its
  rqlited without a snapshot and replays its log, and the next sleep is sealed. Then only n2 and n3
  are reachable, and every row is there.
seed: 3
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 1s, every: 400ms, until: 6s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 40s, every: 500ms, until: 45s, writes: 0.5, strong: true}
faults:
  - {fail: statement, at: 3s, node: n3}
  - {crash: machine, at: 35s, node: n1, back: 20s}
expect:
  - {seen: replicas differ, times: 1}
  - {seen: rqlited died, node: n3}
  - {seen: sleep sealed, at: 35s}
  - acknowledged: 15
