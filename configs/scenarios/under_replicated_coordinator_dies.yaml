title: The coordinator of a birth dies, and the member without a copy is back (F156)
story: |
  n1 is away when a client asks for a new database. So the database is born on n2 and n3 alone, and
  n1 is named as a member that gets its copy later. n2 coordinates the birth, and is killed before
  the birth is finished. When n1 is back, it is the first of the members, but it has nothing of the
  database and can finish nothing. The other two do not wait for it.
seed: 156
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n3, at: 12s, writes: 1}
  - {database: myapp/users, node: n3, at: 30s, writes: 1}
faults:
  - {crash: machine, node: n1, at: 5s, back: 8s}
  - {kill: node, node: n2, at: {event: birth confirmed}}
expect:
  - {seen: birth confirmed, node: n2, times: 1}
  - {seen: birth finished, at: 25s, times: 1}
  - {answered: all}
