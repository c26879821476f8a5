title: A database is created on three of four nodes, through any node
story: |
  A client of n4 queries a new name. All nodes deny that it exists, three make an offer, and a
  majority stores the creation. One member bootstraps the Raft group and two join it. The client
  gets its response once all three are voters. Clients of the other nodes reach the same database.
seed: 11
lasts: 14s
nodes: {count: 4, replication_factor: 3, health_interval: 1s}
workload:
  - {database: myapp/users, node: n4, at: 4s, until: 8s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n1, at: 6s, until: 8s, every: 50ms, writes: 0}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {starts: 3, database: myapp/users}
  - {processes: 3, at: 7s}
  - {answered: all}
  - {acknowledged: 50, database: myapp/users}
  - {slowest: 3s}
  - {processes: 0, at: 14s}
