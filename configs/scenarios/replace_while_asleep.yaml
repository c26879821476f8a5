title: A machine dies while its databases hibernate, and their replicas are replaced (R6, R44, F74)
story: |
  Three unused databases hibernate, with three replicas each, when a machine dies. They are woken a
  few at a time, get a new member, and hibernate again with three equal replicas.
seed: 45
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 9}
  - {database: myapp/orders, node: n2, at: 4s, queries: 9}
  - {database: myapp/books, node: n3, at: 4s, queries: 9}
faults:
  - {crash: machine, node: n2, at: 20s, back: never}
expect:
  - {seen: member replaced, after: 20s, at: 70s}
  - {processes: 0, at: 88s}
  - {never: "no replacement"}
  - answered: all
