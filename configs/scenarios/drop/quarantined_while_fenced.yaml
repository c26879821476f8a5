title: A database loses its name while it is being restored (P15, H5)
story: |
  n3 is cut off while n1 and n2 are rolled back and create its database's name again. Both databases
  are being restored, on slow disks, when the partition ends. The loser is quarantined while it is
  fenced, and the winner serves all clients.
seed: 2
lasts: 45s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: myapp/first, node: n1, at: 4s}
  - {database: myapp/second, node: n1, at: 4500ms}
  - {database: myapp/users, node: n3, at: 6s, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n1, at: 16s, until: 19s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 38s, until: 42s, every: 500ms, writes: 1}
faults:
  - {backup: disk, node: n1, at: 5990ms}
  - {backup: disk, node: n2, at: 5990ms}
  - {partition: both, node: n3, side: [n3], at: 6100ms, for: 18900ms}
  - {rollback: disk, node: n1, at: 10s, back: 1s}
  - {rollback: disk, node: n2, at: 10s, back: 1s}
  - {restore: earlier, database: myapp/users, node: n1, at: 24500ms}
  - {restore: earlier, database: myapp/users, node: n3, at: 24500ms}
  - {slow: disk, node: n1, at: {event: fenced}, for: 3s, factor: 100}
  - {slow: disk, node: n3, at: {event: fenced}, for: 3s, factor: 100}
expect:
  - {seen: database created, database: myapp/users, times: 2}
  - {seen: quarantined, times: 1}
  - {acknowledged: 8, database: myapp/users}
