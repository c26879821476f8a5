title: A worker has not acknowledged the closed gate when its member wants to vote (P30)
story: |
  The node closes the gate for a sleep, but its worker was just paused with a query in flight. The
  vote waits for the worker. When it resumes, the query vetoes the sleep and gets its response.
seed: 61
lasts: 20s
nodes: {workers: 1, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: {event: database idle}, writes: 1, takes: 1s}
faults:
  - {pause: worker, at: {event: database idle}, for: 500ms}
expect:
  - {seen: sleep vetoed, times: 1}
  - {answered: all}
  - {acknowledged: 2, database: myapp/users}
