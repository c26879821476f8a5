title: A machine with many databases dies (R44, P51)
story: |
  All databases have three replicas again within seconds. While a new member joins, both others are
  needed for a quorum. To keep that window short, a node joins only as many databases at once as it
  can copy.
seed: 1
lasts: 60s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 60s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, among: 16, at: 4s, until: 55s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 20s, back: never}
expect:
  - {between: member replaced, and: copy complete, database: myapp/users0, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users1, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users2, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users4, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users6, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users7, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users8, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users9, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users10, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users11, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users12, within: 300ms}
  - {between: member replaced, and: copy complete, database: myapp/users15, within: 300ms}
