title: A machine returns just as it is replaced (R44, P53)
story: |
  n3 was down for too long, and the others have just agreed on its successor when it returns. It
  learns that it is no longer a member, discards its replica, and forwards its clients to the
  members.
seed: 47
lasts: 70s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 40s, every: 100ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 30s, until: 40s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: 13.3s}
expect:
  - {seen: member replaced, times: 1}
  - {seen: replaced here, node: n3, at: 30s, times: 1}
  - {acknowledged: 300, database: myapp/users}
