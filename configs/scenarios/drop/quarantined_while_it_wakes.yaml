title: A replica is quarantined while it starts (P15)
story: |
  As in two_of_one_name, but databases never hibernate, so the loser is starting when its node
  learns of the winner.
seed: 4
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
  - {kill: node, node: n3, at: 6100ms, back: 18900ms}
  - {rollback: disk, node: n1, at: 10s, back: 1s}
  - {rollback: disk, node: n2, at: 10s, back: 1s}
expect:
  - {seen: database created, database: myapp/users, times: 2}
  - {seen: quarantined, times: 1}
  - {acknowledged: 50, database: myapp/users}
