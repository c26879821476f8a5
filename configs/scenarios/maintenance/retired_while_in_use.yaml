title: An operator retires a dead machine, and its replica is replaced at once (R44)
story: |
  n3 loses power while clients use the database, and an operator retires it. Each node that learns
  of that notifies the others at once, without waiting for a heartbeat. A tenth of a second later n4
  has its replica.
seed: 3
lasts: 30s
nodes: {count: 4, replication_factor: 3, hibernation_timeout: 60s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 28s, every: 500ms, writes: 0.5}
faults:
  - {crash: machine, node: n3, at: 20s, for: 100s}
  - {retire: node, node: n1, source: n3, at: 20500ms}
expect:
  - {seen: "copy complete", node: n4, at: 21s}
