title: A second member dies while the first is rebuilt (P51)
story: |
  n3 has lost its disk. Just as its old node id is to be removed from the Raft group, n1 loses
  power. Only one running member has data, so there is no quorum. Nothing is lost, and no second
  group is bootstrapped. When n1 is back, n3 is rebuilt and all three replicas are equal.
lasts: 80s
nodes: {count: 3, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 9s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 35s, until: 40s, every: 50ms, writes: 1}
faults:
  - {wipe: disk, node: n3, at: 9s, back: 1s}
  - {crash: machine, node: n1, at: {event: member readmitted}, back: 15s}
expect:
  - {never: copy complete, at: 25s}
  - {seen: copy complete, node: n3, times: 1}
  - {seen: sleep sealed, after: 40s}
  - {acknowledged: 190, database: myapp/users}
