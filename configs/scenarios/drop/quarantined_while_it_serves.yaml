title: A replica is quarantined while it serves, and then dropped (P15, R8)
story: |
  As in two_of_one_name, but n3 is cut off instead of down, so the loser is running when the
  partition ends. Its clients are sent to the winner. Later an operator drops the loser.
seed: 2
lasts: 60s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: myapp/first, node: n1, at: 4s, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/second, node: n1, at: 4500ms, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 6s, until: 8s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n1, at: 16s, until: 19s, every: 500ms, writes: 0}
  - {database: myapp/users, node: n3, at: 30s, until: 40s, every: 100ms, writes: 0.5}
  - {database: myapp/users, node: n1, at: 30s, until: 40s, every: 100ms, writes: 0.5}
faults:
  - {backup: disk, node: n1, at: 5990ms}
  - {backup: disk, node: n2, at: 5990ms}
  - {partition: both, node: n3, side: [n3], at: 6100ms, for: 18900ms}
  - {rollback: disk, node: n1, at: 10s, back: 1s}
  - {rollback: disk, node: n2, at: 10s, back: 1s}
  - {drop: database, database: myapp/users, node: n3, at: 45s}
expect:
  - {seen: database dropped, times: 1}
  - {seen: database created, database: myapp/users, times: 2}
  - {seen: conflict, node: n1}
  - {seen: conflict, node: n3}
  - {seen: quarantined, times: 1}
  - {acknowledged: 50, database: myapp/users}
