title: An unsealed file is never read (P34)
story: |
  rqlited dies during its stop, before the WAL checkpoint, so the file lacks the last writes. The
  database hibernates without a seal. A read wakes it, and gets current data.
seed: 813
lasts: 20s
nodes: {hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, until: 3s, every: 20ms, writes: 1}
  - {database: myapp/users, at: 15s, until: 16s, every: 100ms, writes: 0, cold: true}
faults:
  - {kill: rqlited, at: {event: Snapshot}}
expect:
  - {never: sleep sealed, at: 15s}
  - {state: hibernating, database: myapp/users, at: 15s}
  - {seen: woken, after: 15s, times: 1}
  - {answered: all}
  - {cold: 0}
