title: A database whose only member has lost its disk can be dropped
story: |
  The database's only replica is on n1, which restarts with an empty disk, so it is permanently
  unavailable. An operator drops it on another node. n1 has no data, but is the only member, and
  agrees. The next client gets a new database.
seed: 1
lasts: 50s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
  - {database: myapp/users, node: n2, at: 35s, queries: 3}
faults:
  - {wipe: disk, node: n1, at: 15s, back: 1s}
  - {drop: database, database: myapp/users, node: n2, at: 25s}
expect:
  - {seen: database dropped, after: 25s, at: 27s}
  - {seen: database created, times: 2}
  - acknowledged: 5
