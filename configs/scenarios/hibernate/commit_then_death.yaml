title: A coordinator dies right after its commit, and nobody has recorded the sleep (P33)
story: |
  n1 coordinates a sleep of three replicas, and loses power after the commit but before recording
  it. n2 and n3 have stopped for a sleep that has no record. They exchange their status, start
  again, and hibernate properly without n1. It returns a minute later and follows them.
seed: 33
lasts: 110s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 6s, every: 50ms, writes: 1}
faults:
  - {crash: machine, node: n1, at: {event: sleep committed, after: 5ms}, back: 60s}
expect:
  - {seen: sleep committed, node: n3, at: 20s}
  - {never: hibernated, at: 20s}
  - {seen: started after the others, node: n2}
  - {seen: started after the others, node: n3}
  - {seen: hibernated, node: n2, at: 70s}
  - {state: hibernating, database: myapp/users, node: n1, at: 109s}
  - {acknowledged: 30, database: myapp/users}
