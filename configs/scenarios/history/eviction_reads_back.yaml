title: Nothing is evicted on the word of a bucket that loses what it acknowledges (H7)
story: |
  The bucket acknowledges three puts and stores none. Reading the origin back shows that, so the
  upload is repeated, and the members delete their files only when the bucket has them.
lasts: 60s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true, evict_after: 5s}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
faults:
  - {bucket: lossy, at: 1s, times: 3}
expect:
  - {seen: upload failed}
  - {files: 0, database: myapp/users}
