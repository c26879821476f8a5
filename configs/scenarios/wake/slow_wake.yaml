title: A large database is read while it wakes, and its writes wait
story: |
  Restoring the snapshot takes up to 20 s, and a wake has 8 s. No start is ended. Writes wait, also
  on the member that has finished first and on a node without a replica. The sealed copy answers the
  reads meanwhile, although n2 was restarted since the seal.
nodes: {count: 4, late: [n4], replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 4s, queries: 5, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, writes: 1}
  - {database: myapp/users, node: n4, at: 20s, writes: 1}
  - {database: myapp/users, node: n2, at: 20s, every: 1s, until: 38500ms, writes: 0, cold: true}
faults:
  - {start: node, node: n4, at: 10s}
  - {stop: node, node: n2, at: 14s, back: 1s}
  - {slow: start, node: n1, at: 19s, for: 2s}
  - {slow: start, node: n2, at: 19s, for: 19s}
  - {slow: start, node: n3, at: 19s, for: 20s}
expect:
  - {cold: 19, within: 50ms}
  - {never: wake failed}
  - {answered: all}
lasts: 45s
