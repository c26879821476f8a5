title: A node's store is restored from an old backup (P71)
story: |
  n3's store is restored from a backup that predates its promises for two sleeps and a wake. Its
  peers detect the rollback, and n3 stops. It returns with an empty disk, and its replica is
  rebuilt. The database keeps hibernating and waking, and no acknowledged write is lost.
seed: 34
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 20s, until: 21s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 45s, until: 46s, every: 50ms, writes: 1}
faults:
  - {backup: disk, node: n3, at: 8s}
  - {rollback: store, node: n3, at: 35s, back: 1s}
expect:
  - {seen: store rolled back, node: n3, times: 1}
  - {seen: generation begun, database: myapp/users, node: n3, times: 1}
  - {state: active, database: myapp/users, at: 45500ms}
  - {answered: all}
  - {acknowledged: 80, database: myapp/users}
