title: A replica whose snapshot is damaged keeps trying to start while nobody can rebuild it
story: |
  n1 is down. n2's snapshot is damaged, and three starts fail because history cannot replace it. n3
  cannot lead alone, so nobody rebuilds n2. It keeps its log and keeps trying. At its fourth start
  history has the snapshot, and the two members serve every acknowledged write.
seed: 1
lasts: 45s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n3, at: 1s, every: 200ms, until: 4s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 25s, every: 500ms, until: 35s, writes: 0.5}
faults:
  - {crash: machine, at: 4500ms, node: n1, back: 35s}
  - {fail: start, at: 4600ms, node: n2, times: 3, cause: data_damaged}
  - {kill: rqlited, at: 4700ms, node: n2}
expect:
  - {seen: replica unusable, node: n2, times: 3}
  - {seen: woken, node: n2, after: 5s, at: 30s}
  - {never: copy begun}
  - {answered: all}
