title: A member does not change its port before the creation is finished (P13, P42)
story: |
  All machines lose power during a creation. Afterwards the Raft port of n5, which is not a voter
  yet, is taken. n5 waits, because the record of a port change would imply that the creation had
  finished, with a member that has no data. The creation is aborted instead, and the name is free
  again.
seed: 7
lasts: 60s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 11s, node: n5}
faults:
  - {steal: raft, at: 10s, node: n5, for: 8s}
  - {crash: machine, at: 11800ms, node: all}
expect:
  - {seen: start postponed, node: n5}
  - {never: wake failed}
  - {never: member readmitted}
