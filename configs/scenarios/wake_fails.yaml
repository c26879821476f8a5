title: A member cannot start at its wake (F46)
story: |
  The wake of myapp/users meets a start that hangs and then two that fail: it is tried again within
  its deadline. Another database finds no rqlited to execute: its client is told so at once, by
  name, and the database sleeps on with everything that it holds, until the binary is back.
seed: 8
lasts: 40s
nodes: {hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 100ms, writes: 1}
  - {database: myapp/other, at: 1s, until: 2s, every: 100ms, writes: 1}
  - {database: myapp/users, at: 10s, writes: 1}
  - {database: myapp/other, at: 20s, writes: 1}
  - {database: myapp/other, at: 30s, writes: 1}
faults:
  - {fail: start, database: myapp/users, at: 9s, times: 2}
  - {remove: binary, at: 19s, for: 5s}
expect:
  - {seen: instance failed, database: myapp/users, times: 2}
  - {between: wakeup request received, and: woken, database: myapp/users, within: 8s}
  - {answered: all, database: myapp/users}
  - {error: binary_missing, database: myapp/other}
  - {state: hibernating, database: myapp/other, at: 22s}
  - {answered: 12, database: myapp/other}
  - {failed: 1}
