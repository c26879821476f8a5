title: An evicted database is unavailable while the bucket is down, and loses nothing
story: |
  Only the bucket has the database when it goes down. The first client gets an error. No member
  bootstraps without the origin, so the client after the outage reads every write.
lasts: 110s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true, evict_after: 5s}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, at: 41s, writes: 0, strong: true}
  - {database: myapp/users, at: 100s, writes: 0, strong: true}
faults:
  - {bucket: down, at: 40s, for: 50s}
expect:
  - {files: 0, database: myapp/users, at: 40s}
  - {failed: 1}
  - {error: origin_missing}
