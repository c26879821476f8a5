title: rqlited fails to start after a creation
story: |
  The port of a new database is taken just before rqlited binds it, and for another one the first
  start fails. Both start again, and their clients notice nothing. For a third name rqlited cannot
  be executed. Its client gets the cause at once, and the database serves when the machine works.
seed: 5
lasts: 20s
nodes: {hibernation_timeout: 1m}
workload:
  - {database: myapp/stolen, at: 1s, writes: 1}
  - {database: myapp/broken, at: 4s, writes: 1}
  - {database: myapp/broken, at: 8s, writes: 1}
  - {database: myapp/nobinary, at: 10s, writes: 1}
  - {database: myapp/nobinary, at: 15s, writes: 1}
faults:
  - {fail: start, database: myapp/stolen, at: 500ms, cause: port_taken}
  - {fail: start, database: myapp/broken, at: 3s, cause: disk}
  - {remove: binary, at: 9s, for: 4s}
expect:
  - {seen: rqlited failed, database: myapp/stolen}
  - {answered: 1, database: myapp/stolen}
  - {state: active, database: myapp/stolen, at: 3s}
  - {answered: 2, database: myapp/broken}
  - {error: binary_missing, database: myapp/nobinary}
  - {state: active, database: myapp/broken, at: 20s}
  - {state: active, database: myapp/nobinary, at: 20s}
  - {failed: 1}
