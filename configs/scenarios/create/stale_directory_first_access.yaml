title: A node that missed a creation gets a query for that name
story: |
  n4 is cut off while the others create and fill a database. After the network heals, a client
  queries that name at n4 before any record is synced. n4 learns of the existing database, and no
  second one is created.
seed: 14
lasts: 20s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 5s, until: 7s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n4, at: 8001ms, until: 9s, every: 100ms, writes: 0.5}
faults:
  - {partition: both, node: n4, at: 4s, for: 4s}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {starts: 3, database: myapp/users}
  - {answered: all, database: myapp/users}
  - {acknowledged: 30, database: myapp/users}
  - {seen: create request received, node: n4, after: 8s, times: 1}
