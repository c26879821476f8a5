title: Two machines are rolled back to before a creation, and create the name again (F11, P15)
story: |
  myapp/users is created on n3. While n3 is down, n1 and n2 are both restored from earlier backups.
  Neither can detect that, so their client creates a second database of that name. When n3 returns,
  every node chooses the same winner, which serves all clients. The other is quarantined: its
  rqlited is stopped, its data is kept, and every node reports it.
seed: 1
lasts: 60s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 6s}
workload:
  - {database: myapp/first, node: n1, at: 4s, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/second, node: n1, at: 4500ms, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 6s, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n1, at: 16s, until: 19s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 30s, until: 40s, every: 100ms, writes: 0.5}
  - {database: myapp/users, node: n1, at: 30s, until: 40s, every: 100ms, writes: 0.5}
faults:
  - {backup: disk, node: n1, at: 5500ms}
  - {backup: disk, node: n2, at: 5500ms}
  - {stop: node, node: n3, at: 9s, back: 16s}
  - {rollback: disk, node: n1, at: 10s, back: 1s}
  - {rollback: disk, node: n2, at: 10s, back: 1s}
expect:
  - {seen: database created, database: myapp/users, times: 2}
  - {seen: conflict, node: n1}
  - {seen: conflict, node: n2}
  - {seen: conflict, node: n3}
  - {seen: quarantined, times: 1}
  - {acknowledged: 50, database: myapp/users}
