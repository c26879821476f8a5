title: A database is dropped while its start is queued (R8, P34)
story: |
  A stopped worker may still read the sealed copy, so the start for a write has to wait. An operator
  drops the database meanwhile. That start is cancelled, and the write creates a new database.
seed: 815
lasts: 30s
nodes: {workers: 2, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 20ms, writes: 1}
  - {database: myapp/users, at: 12s, until: 13s, every: 20ms, writes: 0, cold: true, takes: 500ms}
  - {database: myapp/users, at: 14s, until: 16s, every: 100ms, writes: 1}
faults:
  - {pause: worker, at: 12800ms, for: 20s}
  - {drop: database, database: myapp/users, at: {event: start waits}}
expect:
  - {seen: database dropped, times: 1}
  - {seen: database created, times: 2}
  - {never: wake failed}
