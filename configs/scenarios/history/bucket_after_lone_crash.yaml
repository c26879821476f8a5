title: The only replica's last writes reach the bucket after an outage and a crash
story: |
  The database has slept and was uploaded, so its member has a receipt. It wakes for more writes
  while the bucket is down, and the node is killed. No client uses the database again.
lasts: 50s
nodes: {count: 1, replication_factor: 1, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, writes: 1}
  - {database: myapp/users, at: 15s, until: 17s, every: 500ms, writes: 1}
faults:
  - {bucket: down, at: 14s, for: 10s}
  - {kill: node, node: n1, at: 17s}
expect:
  - {acknowledged: 5}
  - {seen: woken for the bucket}
