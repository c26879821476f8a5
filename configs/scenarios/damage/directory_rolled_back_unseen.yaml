title: A rolled-back member serves while the only witness is cut off (P71)
story: |
  n2 is down while n1 and n3 acknowledge writes. Then n1 is cut off, and n3's data directory is
  restored from a backup that lacks these writes. Without a bucket, n2 and n3 cannot tell that from
  a power cut, so they serve the database, and the writes are lost
  (specs/design/failures.md#lost-writes). When n1 returns, n3
  stops and says so.
seed: 1
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n1, at: 28600ms, until: 28800ms, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 40s, until: 51s, every: 500ms, writes: 1}
faults:
  - {crash: machine, node: n2, at: 10s, back: 22s}
  - {backup: disk, node: n3, at: 18s}
  - {partition: both, node: n1, at: 29s, for: 20s}
  - {hold: both, node: n1, at: 48s, for: 3s}
  - {rollback: disk, node: n3, at: 30s, back: 5s}
expect:
  - {seen: its new leader lacks committed rows, after: 40s}
  - {seen: store rolled back, node: n3, after: 49s}
  - {seen: copy complete, database: myapp/users, node: n3, times: 1}
