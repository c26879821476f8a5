title: A fork fails if its position cannot be reached, instead of having fewer writes (H3)
story: |
  The database's only member is down. The bucket has the writes up to its first sleep, and none since.
lasts: 40s
nodes: {count: 3, hibernation_timeout: 2s, health_interval: 1s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, at: 14s, until: 16s, every: 500ms, writes: 1}
faults:
  - {fork: database, database: myapp/users, into: myapp/try, node: n2, at: 16500ms, for: 10s}
  - {crash: machine, node: n1, at: 17s, back: 20s}
expect:
  - {state: absent, database: myapp/try, node: n2}
  - {state: absent, database: myapp/try, node: n3}
