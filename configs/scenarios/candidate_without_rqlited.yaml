title: A node that cannot run rqlited takes a lost member's place, until another one does (R44)
story: |
  n3 dies for ever. n4 and n5 have room, but the rqlited of n4 is gone, and nobody can know that
  before it tries. It takes the place, and never joins. After ten minutes n5 gets it.
seed: 44
lasts: 800s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 790s, every: 2s, writes: 0.8}
faults:
  - {remove: binary, node: n4, at: 5s, for: 790s}
  - {crash: machine, node: n3, at: 8s, back: never}
expect:
  - {seen: copy complete, node: n5, at: 700s}
