title: A drop that was reported as failed does not happen later
story: |
  Two nodes are paused, so a drop on the third fails, and clients keep writing. Then the two receive
  all delayed messages. They check whether the operator still waits, and get no confirmation.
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
