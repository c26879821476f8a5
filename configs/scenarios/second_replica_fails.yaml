title: A database gets its second copy, and that machine dies for good meanwhile (F185)
story: |
  Somebody began with one machine, and wants two copies. n2 copies the database, and loses power before it is done. It
  had no vote yet, so n1 needs nobody: its clients write on, and the database sleeps and wakes as before.
seed: 9
lasts: 40s
nodes: {count: 2, replication_factor: 1, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 12s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 30s, until: 31s, every: 50ms, writes: 1}
faults:
  - {resize: database, database: myapp/users, node: n1, replicas: 2, at: 6s}
  - {crash: machine, node: n2, at: {event: copy begun, after: 60ms}, back: never}
expect:
  - {seen: copy begun, node: n2, times: 1}
  - {acknowledged: 190, database: myapp/users}
  - {slowest: 1s}
  - {seen: hibernated, node: n1, after: 12s, at: 28s}
