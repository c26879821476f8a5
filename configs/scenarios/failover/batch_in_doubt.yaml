title: The response to a stand-in's batch is lost, and the state row shows the outcome
story: |
  n2 stands in for n1, whose node hangs. n1 stays the leader, because n3 is short of disk, and only
  a healthy majority would take over (P82). The link between n1 and n2 breaks while the rqlited of n1
  commits a batch of n2, so n2 gets no response. It does not send the batch again: it ends its epoch,
  sees in the state row that the batch was applied, and acknowledges the write.
seed: 4
lasts: 18s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 10s, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/users, node: n1, at: 4900ms, writes: 1}
  - {database: myapp/users, node: n2, at: 11s, writes: 1}
  - {database: myapp/users, node: n2, at: 12s, writes: 1}
  - {database: myapp/users, node: n2, at: 14s, writes: 0}
faults:
  - {fill: reserve, node: n3, at: 4500ms, for: 1m}
  - {pause: node, node: n1, at: 5s, for: 1m}
  - {partition: both, node: n2, source: n1, at: 12002ms, for: 300ms}
expect:
  - {never: election started, after: 5s}
  - {answered: all}
  - {acknowledged: 4, database: myapp/users}
