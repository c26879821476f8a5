title: Two machines are rolled back to before a creation, and create the name again (P15)
story: |
  myapp/users is created on n3, which is killed before the next heartbeats. Then n1 and n2 are both
  restored from backups of the moment before. No node can detect that, so their client creates a
  second database of that name. When n3 returns, every node chooses the same winner, which serves
  all clients. The other is quarantined: its rqlited is stopped, its data is kept, and every node
  reports it.
seed: 1
lasts: 68s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 6s}
workload:
  - {database: myapp/first, node: n1, at: 4s, writes: 0}
  - {database: myapp/second, node: n1, at: 4500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 14s, until: 16s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n1, at: 24s, until: 27s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 38s, until: 48s, every: 100ms, writes: 0.5}
  - {database: myapp/users, node: n1, at: 38s, until: 48s, every: 100ms, writes: 0.5}
faults:
  - {backup: disk, node: n1, at: 13990ms}
  - {backup: disk, node: n2, at: 13990ms}
  - {kill: node, node: n3, at: 14100ms, back: 18900ms}
  - {rollback: disk, node: n1, at: 18s, back: 1s}
  - {rollback: disk, node: n2, at: 18s, back: 1s}
expect:
  - {seen: database created, database: myapp/users, times: 2}
  - {seen: conflict, node: n1}
  - {seen: conflict, node: n2}
  - {seen: conflict, node: n3}
  - {seen: quarantined, times: 1}
  - {acknowledged: 50, database: myapp/users}
