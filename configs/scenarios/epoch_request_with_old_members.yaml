title: A member that missed a reconfiguration requests an epoch (P1)
story: |
  n2's Raft port is taken when five members wake, so it changes its port. n5 is cut off and starts
  late, after three failed starts. It believes that it alone is awake, and requests an epoch under
  the old list of members. Those with the newer list reject that, and n5 leaves the record to them.
seed: 77
lasts: 60s
nodes: {count: 5, replication_factor: 5, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, until: 45s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n5, at: 20s, writes: 1}
faults:
  - {steal: raft, node: n2, database: myapp/users, at: 15s, for: 2m}
  - {hold: in, node: n5, at: 19900ms, for: 4100ms}
  - {fail: start, node: n5, database: myapp/users, at: 19s, times: 3}
expect:
  - {seen: port replaced, node: n2, at: 23s}
  - {seen: epoch lost, node: n5}
  - {processes: 5, at: 44s}
  - {acknowledged: 200, database: myapp/users}
