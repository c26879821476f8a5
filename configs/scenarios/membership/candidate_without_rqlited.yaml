title: A candidate that cannot run rqlited gives way to another node (R44)
story: |
  n3 dies. n4 and n5 have room, but every start fails on n4, although its rqlited passes the test
  of its health. n4 is chosen and never joins. After ten minutes n5 is chosen instead.
seed: 1
lasts: 800s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 790s, every: 2s, writes: 0.8}
faults:
  - {fail: start, node: n4, at: 5s, times: 1000}
  - {crash: machine, node: n3, at: 8s, back: never}
expect:
  - {seen: copy complete, node: n5, at: 700s}
