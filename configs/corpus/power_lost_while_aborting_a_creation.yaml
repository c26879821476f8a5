title: A member loses power while it cleans up an aborted creation
story: |
  It has deleted the record, and its rqlited is still exiting. After the restart, only the stored
  outcome of that creation is left. That row used to stay on the disk for ever.
seed: 51000029
lasts: 15288575us
nodes: {count: 5, replication_factor: 5, late: [n5], hibernation_timeout: 10s}
workload:
  - {database: a_b/c, at: 11s, node: n4, until: 71s, every: 400ms}
faults:
  - {remove: binary, at: {event: create request received, nth: 7}, node: n1, for: 25s}
  - {start: node, at: 14031ms, node: n5}
