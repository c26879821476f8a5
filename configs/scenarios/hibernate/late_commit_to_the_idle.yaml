title: A commit arrives when its epoch is over, and everybody is idle again (P32)
story: |
  All vote for a sleep, but n1's commit is delayed. The others time out, reopen their gates and
  fence the epoch. When the old commit arrives, n3 has clients again and n2 is idle. n2 does not
  stop.
seed: 3
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 22s, until: 30s, every: 500ms, writes: 1}
faults:
  - {hold: out, node: n1, at: {event: Snapshot}, for: 18s}
expect:
  - {seen: database idle, node: n2, after: 20s, at: 27s}
  - {seen: commit ignored, node: n2, times: 1}
  - {seen: commit ignored, node: n3, times: 1}
  - {never: sleep committed, node: n2, at: 30s}
  - {answered: all}
  - {acknowledged: 20, database: myapp/users}
