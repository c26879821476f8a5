title: Two new nodes are not a majority (P61)
story: |
  Three nodes are to form a cluster, but its founder is unreachable for thirteen seconds. The other
  two reach only each other, both with empty directories. A query at one of them must wait, because
  the founder may have that database, and it does. Once the founder is reachable, they find it.
seed: 31
lasts: 30s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 2s, writes: 1}
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 21s, every: 100ms, writes: 1}
faults:
  - {partition: both, node: n1, side: [n1], at: 0s, for: 13s}
expect:
  - {error: this node is still syncing with a majority, database: myapp/users, node: n2}
  - {seen: database created, times: 1}
  - {starts: 2, database: myapp/users}
  - {failed: 1, database: myapp/users}
