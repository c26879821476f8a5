title: A sleep after writes costs one request to the bucket, and a sleeper none
story: |
  The creation costs one request too. One member uploads, and notifies the others. A wake without a
  write, and a restart of all nodes, add no request. At the end, the bucket alone can restore every
  write.
lasts: 80s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, at: 40s, writes: 0, strong: true}
faults:
  - {stop: node, node: all, at: 50s}
expect:
  - {acknowledged: 4}
  - {requests: 1, at: 6s}
  - {requests: 2, at: 14s}
  - {requests: 2}
  - {never: upload failed}
