title: Inputs of an earlier sleep arrive late, or twice
story: |
  After a sleep and a wake, the outcomes of that sleep arrive again: the process's exit, the gate's
  acknowledgement, and the last probe. The database stays awake, its gate stays open, and no second
  rqlited starts.
seed: 7
lasts: 14s
nodes: {hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 8s, until: 12s, every: 100ms, writes: 0.5}
faults:
  - {repeat: ProcessExited, at: 9s}
  - {repeat: Snapshotted, at: 9500ms}
  - {repeat: GateAck, at: 10s}
  - {repeat: Probed, at: 10500ms}
  - {repeat: ProcessReady, at: 11s}
expect:
  - {seen: hibernated, database: myapp/users, times: 1}
  - {seen: woken, database: myapp/users, times: 1}
  - {state: active, database: myapp/users, at: 9100ms}
  - {state: active, database: myapp/users, at: 12s}
  - {starts: 2, database: myapp/users}
  - {answered: all}
