title: A replaced member becomes a member again (R44, P3, P53)
story: |
  n3 is cut off, and promises itself one epoch after another without a majority. Meanwhile n4
  replaces it. n3 returns and discards its replica. Then n4 dies, and n3 replaces it. Its earlier
  promises no longer count.
seed: 51
lasts: 110s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 4s
  replace_after: 20s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 90s, every: 100ms, writes: 0.8}
faults:
  - {partition: both, node: n3, at: 8s, for: 42s}
  - {crash: machine, node: n4, at: 55s, back: never}
expect:
  - {seen: replaced here, node: n3, times: 1}
  - {seen: new member, node: n3, times: 1}
  - {seen: copy complete, node: n3, times: 1}
  - {acknowledged: 400, database: myapp/users}
  - answered: all
