title: A wake intent arrives during the next hibernation (P40)
story: |
  A client of n4, which has no replica, queries a hibernating database. n4's messages are delayed
  for half a minute, so the query fails. Meanwhile a client of n1 wakes the database, and it
  hibernates again. The old intent names a sleep that is over, so it wakes nobody.
seed: 64
lasts: 60s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n4, at: 20s, writes: 1}
  - {database: myapp/users, node: n1, at: 22s, until: 23s, every: 50ms, writes: 1}
faults:
  - {hold: out, node: n4, at: 19900ms, for: 30s}
expect:
  - {state: hibernating, database: myapp/users, at: 19s}
  - {state: active, database: myapp/users, node: n1, at: 23s}
  - {seen: wake intent void, node: n2, after: 45s}
  - {never: wakeup request received, after: 45s}
  - {state: hibernating, database: myapp/users, at: 55s}
  - {starts: 6, database: myapp/users}
