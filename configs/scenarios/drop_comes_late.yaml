title: A drop that the operator has given up does not happen later (F264)
story: |
  Two nodes stand still, and the operator of the third is told that the database is not
  dropped. Clients go on writing. Then the two get all messages that have waited. They ask
  whether the operator still waits, and get no answer.
seed: 1
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n3, at: 1s, every: 1s, until: 60s, writes: 0.7, strong: true}
faults:
  - {pause: node, at: 12s, node: n1, for: 12s}
  - {pause: node, at: 12s, node: n2, for: 11500ms}
  - {drop: database, at: 13s, node: n3, database: myapp/users}
expect:
  - {never: database dropped}
  - acknowledged: 20
