title: The node is killed again and again
story: |
  The node is killed five times: during the creation, while serving, while falling asleep, while
  hibernating, and twice within a second. Each time the next node process stops any orphaned rqlited
  before it boots, so two never share the directory. No acknowledged write is lost.
seed: 11
lasts: 40s
nodes: {hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 3s, until: 12s, every: 50ms, writes: 0.6}
  - {database: myapp/users, at: 25s, until: 28s, every: 50ms, writes: 0.6}
faults:
  - {kill: node, at: {event: Start, nth: 2, after: 1ms}, back: 500ms}
  - {kill: node, at: 6s, back: 500ms}
  - {kill: node, at: {event: Terminate, nth: 1, after: 1ms}, back: 500ms}
  - {kill: node, at: 26s, back: 0}
  - {kill: node, at: 26300ms, back: 500ms}
expect:
  - {acknowledged: 80, database: myapp/users}
  - {state: hibernating, database: myapp/users, at: 40s}
  - {processes: 0, at: 40s}
