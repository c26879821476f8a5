title: The record of a sleep arrives after its members have woken (P3, P33)
story: |
  n1 coordinates a sleep, and its messages after the commit are delayed. A client wakes the database
  at n2, and each start fences the epoch after that sleep. Then the record of the sleep arrives,
  late but newer than any other. The running members have promised a higher epoch, so they stay
  awake.
seed: 78
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: {event: ProcessExited, after: 20ms}, writes: 1}
  - {database: myapp/users, node: n2, at: {event: ProcessExited, after: 700ms}, writes: 1}
faults:
  - {hold: out, node: n1, at: {event: Snapshotted}, for: 600ms}
expect:
  - {seen: woken, node: n2, after: 9s}
  - {never: asleep after the others}
  - {answered: all}
