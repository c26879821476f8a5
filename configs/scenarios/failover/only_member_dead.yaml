title: The only member of a database is down, and the error says so (R61)
story: |
  A database has its only replica on n1, which is down. n3 has no route for its client, and after
  the wake timeout it returns an error that names the missing member. When n1 is back, the next
  query succeeds.
seed: 74
lasts: 50s
nodes: {count: 3, replication_factor: 1, health_interval: 1s, hibernation_timeout: 2m}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, writes: 1}
  - {database: myapp/users, node: n3, at: 45s, writes: 1}
faults:
  - {crash: machine, node: n1, at: 8s, back: 30s}
expect:
  - {error: members-unheard, database: myapp/users, node: n3}
  - {failed: 1}
  - {acknowledged: 20, database: myapp/users}
