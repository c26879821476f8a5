title: rqlited dies again and again
story: |
  rqlited is killed while busy, killed again while starting, and paused for two seconds during
  writes. Each exit is noticed at once, and it is restarted with a backoff. Clients wait instead of
  failing, and no acknowledged write is lost.
seed: 10
lasts: 30s
nodes: {hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, until: 15s, every: 25ms, writes: 0.6}
faults:
  - {kill: rqlited, database: myapp/users, at: 4s}
  - {kill: rqlited, database: myapp/users, at: {event: election started, nth: 2}}
  - {kill: rqlited, database: myapp/users, at: {event: Start, nth: 3, after: 20ms}}
  - {pause: rqlited, database: myapp/users, at: 12s, for: 2s}
expect:
  - {seen: rqlited died, database: myapp/users, times: 1}
  - {seen: rqlited failed, database: myapp/users, times: 2}
  - {between: rqlited died, and: woken, database: myapp/users, within: 4s}
  - {starts: 4, database: myapp/users}
  - {acknowledged: 200, database: myapp/users}
  - {state: hibernating, database: myapp/users, at: 30s}
