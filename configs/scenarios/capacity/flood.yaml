title: A flood of 1,000 queries on a sleeping database causes one wake
story: |
  A thousand clients want a sleeping database within the same microsecond, through four workers. One
  wake is made, one rqlited is started, and all thousand are answered.
seed: 9
lasts: 14s
nodes: {hibernation_timeout: 2s, workers: 4}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 8s, queries: 1000, writes: 0.5}
expect:
  - {state: hibernating, database: myapp/users, at: 7s}
  - {seen: wakeup request received, database: myapp/users, times: 1}
  - {seen: woken, database: myapp/users, times: 1}
  - {starts: 2, database: myapp/users}
  - {answered: all}
  - {answered: 1001}
  - {slowest: 8s}
