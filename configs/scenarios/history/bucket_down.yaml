title: Clients do not notice that the bucket is down, and the upload survives a power loss
story: |
  All machines lose power while the upload is due. When the bucket is back, it is slow, and the
  answer to the first put is lost. Nobody wakes the database again, and the bucket gets every write.
lasts: 70s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 17s, every: 6s, writes: 1}
faults:
  - {bucket: down, at: 1s, for: 30s}
  - {crash: machine, node: all, at: 26s}
  - {bucket: unanswered, at: 26s}
  - {bucket: slow, at: 32s, for: 30s}
expect:
  - {answered: all}
  - {seen: upload failed, at: 26s}
final_clients: [nobody]
