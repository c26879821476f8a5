title: A hibernating member's disk is wiped, and it gets the first query (P54)
story: |
  While a database hibernates, n3 gets an empty disk under its old identity. For a client's query,
  n3 learns of the database from its peers, but has no Raft state and starts nothing. The query is
  forwarded to n1 or n2, which wake as a quorum. No empty database ever acknowledges a write. n3 is
  rebuilt from them, and all three hibernate again.
seed: 4
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 30s, until: 32s, every: 50ms, writes: 0.7}
faults:
  - {wipe: disk, node: n3, at: 28900ms, back: 1s}
expect:
  - {state: hibernating, database: myapp/users, node: n1, at: 24s}
  - {seen: database created, times: 1}
  - {state: active, database: myapp/users, node: n1, at: 32s}
  - {seen: member absent, database: myapp/users, after: 30s}
  - {seen: copy complete, database: myapp/users, node: n3, after: 30s}
  - {state: hibernating, database: myapp/users, at: 49s}
  - {seen: sleep sealed, database: myapp/users, after: 32s}
  - {acknowledged: 60, database: myapp/users}
