title: A rolled-back member waits for the witness that it reaches last (P71)
story: |
  n2 is down while n1 and n3 acknowledge writes. Then n3's data directory is restored from a backup
  that lacks them, and for its first seconds n3 reaches only n2. It starts no replica meanwhile, so
  the two elect no leader. Then n1 notices the rollback.
seed: 1
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, until: 21s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 70s, until: 71s, every: 100ms, writes: 0.5}
faults:
  - {crash: machine, node: n2, at: 10s, back: 20s}
  - {backup: disk, node: n3, at: 18s}
  - {rollback: disk, node: n3, at: 30s, back: 5s}
  - {partition: both, node: n1, at: 29s, for: 10s}
expect:
  - {seen: store rolled back, node: n3, times: 1}
  - {seen: copy complete, database: myapp/users, node: n3, times: 1}
  - {never: its new leader lacks committed rows}
  - {answered: all}
