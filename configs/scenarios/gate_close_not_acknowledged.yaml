title: A gateway worker has not heard “close” when its member wants to vote (P30, F56)
story: |
  The database falls asleep, and the node tells its worker to close the door. The worker was stopped
  just before, with a query in its hands. The vote waits for the worker: when it goes on, the query
  is inside, and that is a veto. The client is answered.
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
