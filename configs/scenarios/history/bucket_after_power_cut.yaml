title: The bucket gets the writes of a database that was awake at a power cut, without a query
story: |
  All machines lose power right after the last write, and no client uses the database again. No file
  says that its last writes are committed, so a member wakes it in the background.
lasts: 40s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 5s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
faults:
  - {crash: machine, node: all, at: 7s}
expect:
  - {acknowledged: 4}
  - {seen: woken for the bucket}
  - {state: hibernating, database: myapp/users, at: 39s}
