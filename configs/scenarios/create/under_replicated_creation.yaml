title: One machine of three is down while a customer signs up (R44)
story: |
  n3 is down for maintenance when a client creates a database. It is created on the other two nodes
  and serves at once. When n3 is back it becomes a member, and at the next sleep all three replicas
  are equal.
seed: 51
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 12s, until: 20s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 60s, until: 62s, every: 100ms, writes: 0.5}
faults:
  - {crash: machine, node: n3, at: 5s, back: 30s}
expect:
  - {seen: database created, at: 14s, times: 1}
  - {seen: generation begun, node: n3, after: 35s, at: 50s, times: 1}
  - {seen: sleep sealed, after: 35s}
  - {acknowledged: 120, database: myapp/users}
  - answered: all
