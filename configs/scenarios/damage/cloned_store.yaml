title: A node restarts with the store of another node (P14, P62)
story: |
  An operator restores the wrong image, so n3 restarts with a copy of n2's store. It detects that
  the store belongs to another peer and takes a new store id, as after a lost disk. It never reuses
  a number that n2 assigns.
seed: 35
lasts: 50s
nodes: {count: 3, replication_factor: 2, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/orders, node: n3, at: 30s, until: 31s, every: 50ms, writes: 1}
  - {database: myapp/stock, node: n2, at: 30s, until: 31s, every: 50ms, writes: 1}
faults:
  - {clone: store, node: n3, source: n2, at: 20s, back: 2s}
expect:
  - {seen: store lost, node: n3, times: 1}
  - {never: store lost, node: n2}
  - {seen: database created, times: 3}
  - {answered: all}
