title: All nodes that stored a creation lose power before it is confirmed (P11)
story: |
  A majority has stored a creation when its coordinator n1 loses power, and then all machines do.
  They still know the creation when they restart, and the next request resumes it. No second Raft
  group is bootstrapped.
seed: 75
lasts: 60s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 8s}
workload:
  - {database: myapp/users, node: n5, at: 4s, writes: 1}
  - {database: myapp/users, node: n5, at: 9s, writes: 1}
  - {database: myapp/users, node: n5, at: 40s, writes: 1}
faults:
  - {crash: machine, node: n1, at: {event: create request received, after: 6ms}, back: 30s}
  - {crash: machine, node: n2, at: 4100ms, back: 1s}
  - {crash: machine, node: n3, at: 4100ms, back: 1s}
  - {crash: machine, node: n4, at: 4100ms, back: 1s}
  - {crash: machine, node: n5, at: 4100ms, back: 1s}
expect:
  - {seen: creation resumed}
  - {seen: database created, times: 1}
