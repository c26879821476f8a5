title: A frozen writer sends its batch after another writer has taken over
story: |
  The worker of n1, whose rqlited leads, freezes while it runs a write. n2 stands in, takes over and
  writes. When the worker resumes, its batch was computed without those rows. The batch is fenced,
  so n1 takes over again and reruns the write.
seed: 4
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/users, node: n1, at: 6s, writes: 1, takes: 200ms}
  - {database: myapp/users, node: n2, at: 7s, queries: 3, writes: 1}
  - {database: myapp/users, node: n1, at: 10s, writes: 0}
faults:
  - {pause: worker, node: n1, at: 6100ms, for: 3s}
expect:
  - {answered: all}
  - {acknowledged: 5, database: myapp/users}
