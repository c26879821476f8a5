title: A data directory is put back to a backup while another member is away (P71)
story: |
  n2 is down while n1 and n3 acknowledge writes. Then n3's whole data directory is restored from a
  backup that lacks them. With n3's vote, n2 could become a leader without these writes. n1 notices
  the rollback, while its rqlited is paused. So n3 stops, and returns with an empty disk.
seed: 1
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, until: 21s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 70s, until: 71s, every: 100ms, writes: 0.5}
faults:
  - {crash: machine, node: n2, at: 10s, back: 22s}
  - {backup: disk, node: n3, at: 18s}
  - {rollback: disk, node: n3, at: 30s, back: 5s}
  - {pause: rqlited, database: myapp/users, node: n1, at: 31s, for: 8s}
expect:
  - {seen: store rolled back, node: n3, times: 1}
  - {seen: copy complete, database: myapp/users, node: n3, times: 1}
  - {never: its new leader lacks committed rows}
  - {answered: all}
