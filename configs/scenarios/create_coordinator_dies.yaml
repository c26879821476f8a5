title: The coordinator dies just as a creation is confirmed (F8)
story: |
  n1 coordinates a creation for a client of n3, and loses power as it confirms it. The name is
  neither lost nor duplicated: the others finish the creation, or abort it and start another, and
  the client gets its response. n1 returns much later and agrees.
seed: 13
lasts: 40s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n3, at: 4s, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 22s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: {event: creation confirmed}, back: 20s}
expect:
  - {seen: creation confirmed, node: n1, times: 1}
  - {acknowledged: 10, database: myapp/users}
  - {seen: database created, database: myapp/users, times: 1}
  - {never: database created, node: n1}
  - {seen: cluster manager started, node: n1, times: 2}
