title: The only member of a database is dead, and clients elsewhere are told so (F93, R61)
story: |
  A database lives on n1 alone, and n1's machine is down. A client of n3 wants it. n3 hears no
  member, names none to its gateway, and after the time of a wake tells who is not heard. When n1 is
  back, the next query is answered.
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
