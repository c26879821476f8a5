title: A client past the gateway comes while the door is closing (P31, F40)
story: |
  The database is idle, and its door is just being closed. A process on the machine that knows
  rqlited's port writes. No door saw that: the last look at rqlite's own counters, right before the
  vote, does, and it is a veto.
seed: 62
lasts: 20s
nodes: {workers: 1, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: {event: Gate, nth: 2}, writes: 1, direct: true}
faults:
  - {pause: worker, at: {event: Gate, nth: 2}, for: 50ms}
expect:
  - {seen: sleep vetoed, times: 1}
  - {answered: all}
  - {seen: hibernated, times: 1}
