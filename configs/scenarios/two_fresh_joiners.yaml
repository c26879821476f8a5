title: Two fresh nodes are no majority of anything (P61)
story: |
  Three nodes are to form a cluster, and its founder is out of reach for the first thirteen seconds.
  The two others hear each other, each with an empty directory, and know nobody who was ever told
  anything. A client that asks one of them for a database is told to wait: for all they know the
  founder has one, and so it is. Once it is heard, they find that one.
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
  - {error: this node still waits for the directories of a majority, database: myapp/users, node: n2}
  - {seen: database created, times: 1}
  - {starts: 2, database: myapp/users}
  - {failed: 1, database: myapp/users}
