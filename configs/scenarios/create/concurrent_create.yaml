title: Three clients on three nodes want the same new name at once
story: |
  Clients of n1, n3 and n5 query the same new name within a few milliseconds. Whichever node
  coordinates, one creation is stored, one Raft group is bootstrapped, and the same database serves
  all three.
seed: 12
lasts: 10s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 5, writes: 1}
  - {database: myapp/users, node: n3, at: 4s, queries: 5, writes: 1}
  - {database: myapp/users, node: n5, at: 4001ms, queries: 5, writes: 1}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {starts: 3, database: myapp/users}
  - {answered: all}
  - {acknowledged: 15, database: myapp/users}
