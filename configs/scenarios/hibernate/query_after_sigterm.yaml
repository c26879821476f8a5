title: A query arrives after SIGTERM
story: |
  A query arrives after the commit of a sleep and after SIGTERM. The stop cannot be cancelled, so
  the node waits for the exit, restarts rqlited on the same directory, and responds. Two rqlited
  never overlap.
seed: 6
lasts: 15s
nodes: {hibernation_timeout: 1s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 50ms, writes: 1}
  - {database: myapp/users, at: {event: Terminate, nth: 1, after: 2ms}, queries: 20, writes: 1}
expect:
  - {seen: started again, database: myapp/users, times: 1}
  - {answered: all, database: myapp/users}
  - {acknowledged: 41, database: myapp/users}
  - {starts: 2, database: myapp/users}
  - {state: hibernating, database: myapp/users, at: 15s}
  - {slowest: 8s}
