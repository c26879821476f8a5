title: An old leader's uncommitted writes never reach the bucket (H8)
story: |
  The leader is cut off with a write in its log, and loses power. The others commit different writes
  at the same index, hibernate and upload. A restore fences them, and its coordinator dies. The old
  leader returns, reports its own log's end, and is the one that uploads.
lasts: 50s
nodes: {count: 3, replication_factor: 3, leader: n1, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, node: n1, at: 5s, until: 10200ms, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 13s, until: 15s, every: 100ms, writes: 1}
faults:
  - {partition: both, side: [n1], at: 10050ms, for: 2s}
  - {crash: machine, node: n1, at: 11s, back: 24s}
  - {restore: earlier, database: myapp/users, node: n2, at: 33s}
  - {crash: machine, node: n2, at: {event: LogEndRead}, back: 12s}
expect:
  - {seen: generation begun, node: n1}
