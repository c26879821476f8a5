title: A hibernating database is still read after its nodes have restarted (P35)
story: |
  One node is stopped, one is killed, and one loses power. Afterwards each of them answers from its
  sealed copy, and nothing wakes. Then n3 is down while the others wake the database and write to
  it. Its file is still that of its seal, but the others do not confirm that it is current.
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 4s, queries: 20, writes: 1}
  - {database: myapp/users, node: n1, at: 24s, writes: 0, cold: true}
  - {database: myapp/users, node: n2, at: 24s, writes: 0, cold: true}
  - {database: myapp/users, node: n3, at: 24s, writes: 0, cold: true}
  - {database: myapp/users, node: n1, at: 27s, queries: 5, writes: 1}
  - {database: myapp/users, node: n3, at: 28s, every: 20ms, until: 30s, writes: 0, cold: true}
faults:
  - {stop: node, node: n1, at: 12s, back: 1s}
  - {kill: node, node: n2, at: 16s, back: 1s}
  - {crash: machine, node: n3, at: 20s, back: 1s}
  - {kill: node, node: n3, at: 26s, back: 2s}
expect:
  - {cold: 3}
  - {never: woken, after: 5s, at: 26s}
lasts: 35s
