title: A node without a replica does not wait for a leader whose Raft port has closed
story: |
  n1 leads when its Raft port closes, and its gateway still responds. The batch that it was
  committing stays in doubt until the port opens. The writes behind it go to the new leader.
seed: 1
lasts: 30s
nodes: {count: 4, late: [n4], replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/users, node: n4, at: 11s, until: 14s, every: 100ms, writes: 1}
faults:
  - {start: node, node: n4, at: 6s}
  - {firewall: both, node: n1, at: 12s, for: 10s}
expect:
  - {acknowledged: 30, database: myapp/users}
  - {slowest: 3s}
