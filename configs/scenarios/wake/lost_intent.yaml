title: A wake intent is lost
story: |
  A client of n4, which has no replica, queries a hibernating database while the network loses n4's
  messages for a second. n4 resends the intent after two seconds, and the query succeeds.
seed: 65
lasts: 30s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n4, at: 20s, writes: 1}
faults:
  - {partition: out, node: n4, at: 19900ms, for: 1s}
expect:
  - {state: hibernating, database: myapp/users, at: 19s}
  - {answered: all}
  - {slowest: 5s}
  - {starts: 6, database: myapp/users}
