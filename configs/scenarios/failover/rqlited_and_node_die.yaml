title: rqlited and then the node die at the worst moment, and return
story: |
  A busy database loses its rqlited during writes. Its gate closes, it restarts at once, and clients
  wait instead of failing. Then the node is killed between the commit of a sleep and the WAL
  checkpoint. The next node process serves again. No acknowledged write is lost.
seed: 4
lasts: 30s
nodes: {hibernation_timeout: 2s, workers: 2}
workload:
  - {database: myapp/users, at: 1s, until: 6s, every: 20ms, writes: 0.8}
  - {database: myapp/users, at: 14s, until: 18s, every: 50ms, writes: 0.8}
faults:
  - {kill: rqlited, database: myapp/users, at: 4s}
  - {kill: node, at: {event: Snapshot, nth: 1}, back: 1s}
  - {kill: node, at: 16s, back: 700ms}
expect:
  - {seen: rqlited died, database: myapp/users, times: 1}
  - {between: rqlited died, and: woken, database: myapp/users, within: 2s}
  - {seen: cluster manager started, times: 3}
  - {seen: database created, times: 1}
  - {state: hibernating, database: myapp/users, at: 13500ms}
  - {state: hibernating, database: myapp/users, at: 30s}
  - {processes: 0, at: 30s}
  - {acknowledged: 250, database: myapp/users}
