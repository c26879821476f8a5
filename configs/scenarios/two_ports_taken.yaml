title: The Raft ports of two sleeping members of three are taken (P42)
story: |
  While a database hibernates, foreign processes bind the Raft ports of n2 and n3. n1 starts alone
  and is no quorum. Neither of the others may change its port, because the group could not learn the
  new address, so they wait. When the ports are free again all three start on them, and no
  acknowledged write is lost.
seed: 66
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, writes: 1}
  - {database: myapp/users, node: n1, at: 45s, until: 46s, every: 50ms, writes: 1}
faults:
  - {steal: raft, node: n2, database: myapp/users, at: 15s, for: 20s}
  - {steal: raft, node: n3, database: myapp/users, at: 15s, for: 20s}
expect:
  - {seen: start postponed, node: n2, at: 30s}
  - {seen: start postponed, node: n3, at: 30s}
  - {failed: 1}
  - {processes: 3, at: 46s}
  - {acknowledged: 40, database: myapp/users}
