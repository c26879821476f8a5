title: A candidate that is at its limit of copies gives way to another node (R44)
story: |
  n3 dies, and only n4 could replace it. But its copies of two databases hang, so it never requests
  to join the third. As soon as n5 has joined the cluster, it replaces n3 in that one.
seed: 44
lasts: 120s
nodes:
  count: 5
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
  late: [n4, n5]
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 110s, every: 1s, writes: 0.8}
  - {database: myapp/orders, node: n1, at: 4s, until: 110s, every: 1s, writes: 0.8}
  - {database: myapp/books, node: n1, at: 4s, until: 110s, every: 1s, writes: 0.8}
faults:
  - {start: node, node: n4, at: 8s}
  - {hang: start, node: n4, at: 9s, times: 1000}
  - {crash: machine, node: n3, at: 15s, back: never}
  - {start: node, node: n5, at: 60s}
expect:
  - {seen: copy complete, node: n5, at: 110s, times: 1}
