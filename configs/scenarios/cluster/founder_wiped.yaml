title: The first node's disk is wiped (P61, P62)
story: |
  The node that bootstrapped the cluster restarts with an empty disk under its old peer id. It does
  not bootstrap again. It syncs the directories of both peers, learns that it once had a store, and
  takes a new store id. Later creations happen once, under unused numbers.
seed: 32
lasts: 45s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/orders, node: n1, at: 30s, until: 31s, every: 50ms, writes: 1}
  - {database: myapp/orders, node: n3, at: 32s, until: 33s, every: 50ms, writes: 1}
faults:
  - {wipe: disk, node: n1, at: 20s, back: 2s}
expect:
  - {seen: store lost, node: n1, times: 1}
  - {never: store lost, node: n2}
  - {seen: reconciliation results, node: n1, after: 22s, times: 2}
  - {seen: database created, database: myapp/orders, times: 1}
  - {answered: all, database: myapp/orders}
