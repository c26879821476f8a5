title: A member keeps its files if a client wakes the database during the eviction (H7)
story: |
  The record says already that the database is evicted. The client arrives while a slow bucket is
  read back.
lasts: 40s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true, evict_after: 5s}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, at: {event: reconfigured, nth: 2, after: 100ms}, writes: 1}
faults:
  - {bucket: slow, at: 12s, for: 10s}
expect:
  - {answered: all}
  - {never: evicted, at: 22s}
