title: No repair begins without a quorum (R44)
story: |
  Two of a hibernating database's three machines die. Two others have room, but the remaining member
  has no quorum. So the database keeps hibernating, and an operator has to decide.
seed: 44
lasts: 90s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 3}
faults:
  - {crash: machine, node: n2, at: 20s, back: never}
  - {crash: machine, node: n3, at: 20s, back: never}
expect:
  - {never: repair begun}
