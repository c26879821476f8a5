title: A fork has exactly the writes up to its position, and goes its own way (H3, H6)
story: |
  One fork is of an awake database, from a position of three seconds ago. The other is of that fork,
  which has never run. No rqlited starts for a fork until a client uses it.
lasts: 40s
nodes: {count: 4, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s}
workload:
  - {database: myapp/users, at: 5s, until: 15s, every: 200ms, writes: 1}
  - {database: myapp/try, at: 30s, until: 32s, every: 200ms, strong: true}
  - {database: myapp/again, at: 30s, writes: 0, cold: true}
faults:
  - {fork: database, database: myapp/users, into: myapp/try, node: n4, at: 8s, for: 3s}
  - {drop: database, database: myapp/users, at: 20s}
  - {fork: database, database: myapp/try, into: myapp/again, at: 25s, for: 0}
expect:
  - {processes: 0, database: myapp/try, at: 12s}
  - {state: hibernating, database: myapp/again, at: 29s}
  - {answered: all}
