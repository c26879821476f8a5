title: A snapshot keeps the entries that a slow disk has not archived in time (H2)
story: |
  The node is killed before it archives at the sleep, so only its log has the writes.
lasts: 20s
nodes: {hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 1s, until: 3s, every: 500ms, writes: 1}
faults:
  - {slow: disk, at: 4s, for: 10s, factor: 2}
  - {kill: node, at: {event: Archive}}
expect:
  - {acknowledged: 4}
