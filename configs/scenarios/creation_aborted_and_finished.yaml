title: One member drops a birth, and is cut off before anybody hears; another would finish it (P12)
story: |
  While myapp/users is born, n1's node stops, which coordinates. n2's rqlited dies right after it
  became the third voter, and before n2 has seen that it was; so does what n3 could tell. n2 looks
  after the birth, is promised an epoch by n3, and drops it, since neither has seen all voters. Just
  then n2 is cut off. Were its word worth anything before a majority has stored it, n1 and n3, who
  see all voters by then, would finish the birth and serve it, and lose every write when n2 is back
  and tells that it is no more. But they know what was decided: it is dropped, another one is made,
  and what is written there stays.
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
  - {partition: both, node: n2, at: {event: birth abandoned}, for: 25s}
expect:
  - {seen: birth abandoned, node: n2, at: 7s}
  - {seen: database created, database: myapp/users, after: 19s, times: 1}
  - {failed: 1}
  - {acknowledged: 100, database: myapp/users}
