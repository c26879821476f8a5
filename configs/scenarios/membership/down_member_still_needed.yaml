title: A member that is down stays a member until its replacement can join (P53)
story: |
  n3 is down, and n4 has just been named to replace it when n1 dies. Only n2 and n3 have the data
  now, and n3 returns. It is still a member, so the two serve. n4 replaces n1 instead, which
  discards its replica when it returns.
lasts: 120s
nodes:
  count: 4
  replication_factor: 3
  leader: n1
  health_interval: 1s
  hibernation_timeout: 30s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 20s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 35s, until: 80s, every: 1s, writes: 1}
faults:
  - {crash: machine, node: n3, at: 8s, back: 15s}
  - {crash: machine, node: n1, at: {event: candidate nominated}, back: 60s}
expect:
  - {seen: replaced here, node: n1, after: 80s, times: 1}
  - {seen: copy complete, node: n4, at: 60s}
  - {acknowledged: 250, database: myapp/users}
  - answered: all
