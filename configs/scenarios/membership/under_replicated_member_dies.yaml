title: Created with three of five members, of which one dies before a fourth is back (R44, P6)
story: |
  n4 and n5 are down during the creation, so the database has three replicas. Then n3 dies. When n4
  is back, it replaces n3. Adding it as a fourth member would need three votes, and only two members
  are live.
seed: 44
lasts: 60s
nodes: {count: 5, replication_factor: 5, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 12s, until: 55s, every: 500ms, writes: 0.8}
faults:
  - {crash: machine, node: n4, at: 5s, back: 40s}
  - {crash: machine, node: n5, at: 5s, back: never}
  - {crash: machine, node: n3, at: 25s, back: never}
expect:
  - {seen: copy complete, node: n4, at: 55s, times: 1}
  - answered: all
