title: The record of a sleep arrives when its members have been woken already (P3, P33, F22)
story: |
  n1 conducts a sleep, and what it says after the commit is held up for a while. A client wakes the
  database at n2: each start spends the epoch after that sleep. Then the record of the sleep
  arrives, late but newer than any other: who runs has promised above it, and does not fall asleep
  again.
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
