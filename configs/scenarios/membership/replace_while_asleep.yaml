title: A machine dies while its databases hibernate, and their replicas are replaced (R6, R44, P69)
story: |
  Three unused databases hibernate, with three replicas each, when a machine dies. Those that it was
  a member of get a new member, and no rqlited starts.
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
  - {seen: reconfigured, after: 20s, at: 40s}
  - {never: woken, at: 90s}
  - {never: reconfiguration failed}
  - answered: all
