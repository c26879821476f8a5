title: Two of three members cannot run, and their replicas are needed
story: |
  The database never hibernates. A firewall closes around n2, and n3 loses its rqlited. Raft has no
  quorum to replace either. But their logs are intact and their nodes respond, so a reconfiguration
  moves the database to healthy nodes with every write.
seed: 2
lasts: 60s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, replace_after: 10s, late: [n4, n5]}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 11s, every: 200ms, writes: 1}
  - {database: myapp/users, node: n1, at: 35s, until: 45s, every: 500ms, writes: 1}
faults:
  - {start: node, node: n4, at: 6s}
  - {start: node, node: n5, at: 6s}
  - {firewall: both, node: n2, at: 12s, for: 2m}
  - {remove: binary, node: n3, at: 12s, for: 2m}
  - {kill: rqlited, node: n3, at: 12100ms}
expect:
  - {answered: all}
  - {seen: replaced here, times: 2}
  - {acknowledged: 55, database: myapp/users}
