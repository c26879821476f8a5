title: A member cannot start at its wake
story: |
  At the wake of myapp/users one start hangs and two fail, and it is retried within its deadline.
  For another database the rqlited binary is missing. Its client gets that error at once, and the
  database keeps hibernating with all its data until the binary is back.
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
  - {seen: rqlited failed, database: myapp/users, times: 2}
  - {between: wakeup request received, and: woken, database: myapp/users, within: 8s}
  - {answered: all, database: myapp/users}
  - {error: binary_missing, database: myapp/other}
  - {state: hibernating, database: myapp/other, at: 22s}
  - {answered: 12, database: myapp/other}
  - {failed: 1}
