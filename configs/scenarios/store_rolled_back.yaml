title: A node's store is put back to an older copy (F32, P62)
story: |
  Somebody takes a snapshot of n3's disk, and later puts its store back to it, after two sleeps and
  a wake that n3 had promised epochs for. The others know more of n3 than n3 itself: it takes a new
  store id, asks both for what they promised, and only then promises again. The database sleeps and
  wakes on, and no acknowledged write is lost.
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
  - {seen: promises again, database: myapp/users, node: n3, times: 1}
  - {state: active, database: myapp/users, at: 45500ms}
  - {answered: all}
  - {acknowledged: 80, database: myapp/users}
