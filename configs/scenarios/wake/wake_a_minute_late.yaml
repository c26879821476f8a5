title: One member learns of the wake a minute late
story: |
  A client of n1 wakes a database while n3 is cut off. n1 and n2 serve, hibernate and wake again
  without it. After a minute n3 receives the old messages, and follows the current state instead.
seed: 1
lasts: 110s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, leader: n2}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n1, at: 25s, until: 27s, every: 50ms, writes: 0.7}
  - {database: myapp/users, node: n2, at: 50s, until: 90s, every: 500ms, writes: 0.7}
faults:
  - {hold: both, node: n3, at: 20s, for: 60s}
expect:
  - {state: hibernating, database: myapp/users, node: n3, at: 19s}
  - {state: active, database: myapp/users, node: n1, at: 27s}
  - {state: hibernating, database: myapp/users, node: n3, at: 79s}
  - {state: active, database: myapp/users, node: n3, at: 81s}
  - {state: hibernating, database: myapp/users, at: 110s}
  - {answered: all}
  - {acknowledged: 80, database: myapp/users}
