title: A paused worker with an open reader does not block a wake (P34)
story: |
  A worker is paused while it reads a sealed copy. A query wakes the database, and the start waits
  for that reader. The worker does not respond, so its node kills it. The start follows after a
  second or two, not ten.
seed: 815
lasts: 30s
nodes: {workers: 2, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 20ms, writes: 1}
  - {database: myapp/users, at: 12s, until: 13s, every: 20ms, writes: 0, cold: true, takes: 500ms}
  - {database: myapp/users, at: 14s, until: 16s, every: 100ms, writes: 1}
faults:
  - {pause: worker, at: 12800ms, for: 20s}
expect:
  - {seen: start waits, times: 1}
  - {between: start waits, and: woken, within: 3s}
  - {cold: 1}
