title: A machine dies permanently, and another one replaces it (R6, R44, P50, P51)
story: |
  A busy database has replicas on three of four nodes, and one of these machines dies. After ten
  seconds the others search for a replacement. The fourth node copies every row, and clients notice
  nothing. At the next sleep all three replicas are equal, so it is sealed. Then a second machine
  dies, and the new member is one of the two that have all data.
seed: 44
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 25s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n1, at: 70s, until: 74s, every: 100ms, writes: 0.5}
faults:
  - {crash: machine, node: n3, at: 8s, back: never}
  - {crash: machine, node: n2, at: 50s, back: never}
expect:
  - {seen: replacing, node: n1, times: 1}
  - {seen: replacing ended, node: n1, times: 1}
  - {seen: member replaced, times: 1, at: 30s}
  - {seen: copy complete, at: 30s, times: 1}
  - {seen: sleep sealed, at: 45s, times: 1}
  - {acknowledged: 250, database: myapp/users}
  - answered: all
