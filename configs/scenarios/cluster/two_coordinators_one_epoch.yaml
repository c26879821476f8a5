title: Two members request the same epoch from a third (P1)
story: |
  The database hibernates. n1 and n3 cannot reach each other, but n2 reaches both. A client of each
  wakes the database, so both want to record the wake in the same epoch. n2 promises it to only one.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 6s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 25s, until: 26s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 25s, until: 26s, every: 50ms, writes: 1}
faults:
  - {hold: in, node: n3, at: 16s, for: 10s}
expect:
  - {state: hibernating, database: myapp/users, at: 15s}
  - {seen: woken, after: 20s}
  - {answered: all}
