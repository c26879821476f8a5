title: A member that returns wakes nothing if the others have uploaded its last writes
story: |
  n3 loses power after the writes. The others let the database sleep, and upload it. When n3 is
  back, it finds that the bucket reaches the end of its log.
lasts: 60s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
faults:
  - {crash: machine, node: n3, at: 7s, back: 30s}
expect:
  - {acknowledged: 4}
  - {never: woken for the bucket}
