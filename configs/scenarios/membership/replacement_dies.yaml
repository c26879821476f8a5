title: The replacement of a dead machine dies as well (R44, P51)
story: |
  n3 dies. Its replacement dies just as it begins to copy, and the last node replaces that in turn.
  The two remaining members serve throughout.
seed: 1
lasts: 90s
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 60s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: never}
  - {crash: machine, node: n4, at: {event: copy begun}, back: never}
expect:
  - {seen: member replaced, times: 2}
  - {seen: sleep sealed, at: 88s, times: 1}
  - {acknowledged: 300, database: myapp/users}
