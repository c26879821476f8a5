title: What belongs to an earlier sleep arrives late, or twice (F44)
story: |
  A database slept and was woken. Now the outcomes of its earlier sleep arrive once more, late: the
  exit of the process that was stopped, an acknowledgement of the closed door, its last probe. It
  stays awake, its door stays open, and nobody starts a second rqlited.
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
  - {repeat: PortsReserved, at: 11500ms}
expect:
  - {seen: hibernated, database: myapp/users, times: 1}
  - {seen: woken, database: myapp/users, times: 1}
  - {state: active, database: myapp/users, at: 9100ms}
  - {state: active, database: myapp/users, at: 12s}
  - {starts: 2, database: myapp/users}
  - {answered: all}
