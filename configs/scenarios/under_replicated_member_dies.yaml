title: Born with three of five members, and one dies before a fourth is back (R44, P6)
story: |
  n4 and n5 are away when a database is born, so it has three copies at first. Then n3 dies for ever.
  When n4 is back, it takes the place of n3. If it became a fourth member beside the dead one, three
  members would have to agree on that, and only two are there.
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
