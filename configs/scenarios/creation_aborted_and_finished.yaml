title: One member aborts a creation and is cut off, while the others could finish it (P12)
story: |
  The coordinator n1 is paused during a creation. n2's rqlited dies right after becoming the third
  voter, before n2 or n3 has seen that. n2 takes over with an epoch from n3, aborts the creation,
  and is cut off. If its decision counted before a majority had stored it, n1 and n3 would finish
  the creation, serve it, and lose every write when n2 returns. But they know the decision: a new
  database is created, and its writes stay.
seed: 71
lasts: 60s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 10s}
workload:
  - {database: myapp/users, node: n3, at: 4s, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 30s, every: 100ms, writes: 1}
faults:
  - {pause: rqlited, node: n1, database: myapp/users, at: {event: Start, after: 1ms}, for: 500ms}
  - {pause: rqlited, node: n2, database: myapp/users, at: {event: Start, after: 100ms}, for: 1200ms}
  - {pause: node, node: n1, at: {event: ProcessReady, after: 200ms}, for: 3s}
  - {pause: rqlited, node: n3, database: myapp/users, at: {event: ProcessReady, after: 580ms}, for: 3s}
  - {kill: rqlited, node: n2, at: {event: Start, after: 1301ms}}
  - {partition: both, node: n2, at: {event: creation aborted}, for: 25s}
expect:
  - {seen: creation aborted, node: n2, at: 7s}
  - {seen: database created, database: myapp/users, after: 19s, times: 1}
  - {failed: 1}
  - {acknowledged: 100, database: myapp/users}
