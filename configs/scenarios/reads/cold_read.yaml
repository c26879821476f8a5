title: A hibernating database serves current data without waking (R39, P35)
story: |
  The members confirm that nobody has woken it, and the sealed copy answers within milliseconds,
  also through a node without a replica. A write wakes it.
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, at: 4s, queries: 20}
  - {database: myapp/users, at: 20s, queries: 5, writes: 0, cold: true}
  - {database: myapp/users, node: n4, at: 21s, queries: 5, writes: 0, cold: true}
  - {database: myapp/users, at: 25s, writes: 1}
  - {database: myapp/users, at: 40s, queries: 5, writes: 0, cold: true}
expect:
  - {cold: 15, within: 20ms}
  - {never: woken, after: 5s, at: 24s}
  - {seen: woken, after: 25s, at: 26s}
  - {never: woken, after: 27s, at: 44s}
  - answered: all
lasts: 45s
