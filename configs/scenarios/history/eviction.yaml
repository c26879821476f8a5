title: A database that has slept for long leaves the disks, and a client brings it back (H7)
story: |
  Cold reads count as use. No rqlited starts for the eviction, and an evicted database costs no
  request, even across a restart. After its next sleep it is evicted again.
lasts: 110s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true, evict_after: 10s}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, until: 25s, every: 5s, writes: 0, cold: true}
  - {database: myapp/users, at: 70s, until: 71s, every: 300ms, strong: true, writes: 0.7}
faults:
  - {stop: node, node: all, at: 58s}
expect:
  - {never: eviction begun, at: 34s}
  - {files: 3, database: myapp/users, at: 34s}
  - {files: 0, database: myapp/users, at: 57s}
  - {requests: 6, at: 57s}
  - {requests: 6, at: 69s}
  - {files: 0, database: myapp/users}
  - {starts: 6, database: myapp/users}
  - {answered: all}
