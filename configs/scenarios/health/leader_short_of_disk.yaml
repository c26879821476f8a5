title: A leader whose disk falls below its reserve hands over, and no write fails (P78, P37)
story: |
  n1 leads when its disk falls below the reserve. A healthy follower takes over at once. Later the
  database hibernates and wakes, and another one is created. n1 never campaigns, and no write is rejected.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 12s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 4s, until: 12s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n3, at: 6s, until: 6300ms, every: 5ms, writes: 1}
  - {database: myapp/users, node: n1, at: 25s, until: 27s, every: 200ms, writes: 1}
  - {database: myapp/orders, node: n1, at: 25s, until: 27s, every: 200ms, writes: 1}
faults:
  - {fill: reserve, node: n1, at: 6s, for: 25s}
expect:
  - {seen: election started, database: myapp/users, after: 6s, at: 6500ms, times: 1}
  - {never: election started, node: n1, after: 6s, at: 31s}
  - {seen: hibernated, database: myapp/users, at: 25s}
  - {answered: all}
  - {slowest: 3s}
