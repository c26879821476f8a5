title: Another major version of rqlite has written a member's directory
story: |
  While a database hibernates, somebody runs another major version of rqlited on n3's directory.
  Ours rejects that directory and leaves it untouched. n1 and n2 wake as a quorum, serve a client of
  n3, and hibernate without waiting for it. Once an operator has repaired the directory, n3 wakes
  with the others and catches up.
seed: 110
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 30s, until: 32s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 75s, until: 76s, every: 50ms, writes: 1}
faults:
  - {fail: start, database: myapp/users, node: n3, at: 25s, times: 6, cause: data_foreign}
expect:
  - {state: hibernating, database: myapp/users, at: 24s}
  - {seen: rqlited failed, database: myapp/users, node: n3}
  - {state: active, database: myapp/users, node: n1, at: 32s}
  - {seen: member absent, database: myapp/users, after: 30s}
  - {state: hibernating, database: myapp/users, node: n1, at: 60s}
  - {state: active, database: myapp/users, node: n3, at: 79s}
  - {answered: all, database: myapp/users}
