title: Nobody moves before it is born (P13, P42)
story: |
  All machines lose power while a database is born. When they are back, the Raft port
  of n5, which has not become a voter yet, is taken by another process. It waits: were it to
  move under a promised epoch, the record of its move would say that the birth was finished, with a
  member that has no data. The birth comes to nothing instead, and the name is free for another one.
seed: 7
lasts: 60s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 11s, node: n5}
faults:
  - {steal: raft, at: 10s, node: n5, for: 8s}
  - {crash: machine, at: 11800ms, node: all}
expect:
  - {seen: start put off, node: n5}
  - {never: wake failed}
  - {never: member taken in anew}
