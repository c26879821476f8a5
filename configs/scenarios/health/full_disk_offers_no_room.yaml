title: A node whose disk is nearly full does not replace a dead member
story: |
  n3 dies. n4 has no replicas and would be the first choice, but its disk is full. Its heartbeats
  say so, and n5 replaces n3 at once.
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
  - {seen: candidate nominated, times: 1}
