title: After a restart, only the file that the seal describes is read
story: |
  The databases of n2 are restored from a snapshot that was taken during an earlier hibernation. The
  file of n3 is overwritten while its node is down. The members confirm each time that the database
  sleeps on, but neither file is read: the query wakes the database.
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 4s, queries: 5, writes: 1}
  - {database: myapp/users, at: 13s, queries: 5, writes: 1}
  - {database: myapp/users, node: n2, at: 24s, writes: 0, cold: true}
  - {database: myapp/users, node: n3, at: 38s, writes: 0, cold: true}
faults:
  - {backup: disk, node: n2, at: 12s}
  - {rollback: databases, node: n2, at: 20s, back: 1s}
  - {stop: node, node: n3, at: 33s, back: 2s}
  - {damage: databases, node: n3, at: 34s}
expect:
  - {seen: sleep sealed, after: 25s, at: 33s}
  - {cold: 0}
  - {answered: all}
lasts: 42s
