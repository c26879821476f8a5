title: A database is awake for less time than passes between two heartbeats (R44, F74)
story: |
  n3 dies for ever while the database sleeps. It is woken once for its repair, and would sleep again
  before the next heartbeat. So its members look for a new one as soon as it is awake.
seed: 1
lasts: 120s
nodes: {count: 4, replication_factor: 3, health_interval: 10s, hibernation_timeout: 3s, replace_after: 40s}
workload:
  - {database: myapp/users, node: n2, at: 12s, queries: 9}
faults:
  - {crash: machine, node: n3, at: 40s, back: never}
expect:
  - {seen: woken for a repair, times: 1}
  - {seen: copy complete, node: n4, at: 115s, times: 1}
