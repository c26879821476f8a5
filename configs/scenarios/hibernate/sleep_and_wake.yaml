title: An idle database sleeps, and the next query wakes it
story: |
  myapp/users is written for two seconds, and then unused for three. It hibernates: its gate closes
  and drains, rqlited checkpoints its WAL and exits 0, the sleep is sealed, and no process is
  left. Ten seconds later a query wakes it, with every write intact. This happens three times.
seed: 2
lasts: 45s
nodes: {hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, until: 3s, every: 50ms, writes: 0.7}
  - {database: myapp/users, at: 13s, until: 14s, every: 50ms, writes: 0.7}
  - {database: myapp/users, at: 25s, until: 26s, every: 50ms, writes: 0.7}
  - {database: myapp/users, at: 37s, until: 38s, every: 50ms, writes: 0.7}
expect:
  - {seen: hibernated, database: myapp/users, times: 4}
  - {seen: woken, database: myapp/users, times: 3}
  - {state: hibernating, database: myapp/users, at: 12s}
  - {processes: 0, at: 12s}
  - {starts: 4, database: myapp/users}
  - {between: wakeup request received, and: woken, database: myapp/users, within: 8s}
  - {answered: all, database: myapp/users}
  - {acknowledged: 50, database: myapp/users}
  - {slowest: 1s}
