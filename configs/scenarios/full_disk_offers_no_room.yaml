title: A node whose disk is nearly full does not take a lost member's place (F303)
story: |
  n3 dies for ever. n4 has no database, and so it would have the most room. But its disk is full, and
  it could never make the copy. It says so in its offer, and n5 gets the place at once.
seed: 44
lasts: 50s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 40s, every: 2s, writes: 0.8}
faults:
  - {fill: disk, node: n4, at: 6s, for: 35s}
  - {crash: machine, node: n3, at: 8s, back: never}
expect:
  - {seen: copy complete, node: n5, at: 30s}
  - {seen: newcomer named, times: 1}
