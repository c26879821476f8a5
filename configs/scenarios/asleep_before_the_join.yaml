title: A new member asks for a wake when the database fell asleep before it had a copy (R44, F64)
story: |
  n3 is gone for good, and n4 was named in its place. n1 was about to take n4 in when it restarts.
  The database falls asleep with two copies, and to the others n4 looks complete. So n4 has it woken,
  and copies everything. Much later n2 is gone for good, too, and nothing is missing.
seed: 45
lasts: 250s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 30s}
workload:
  - {database: myapp/users, node: n1, at: 4s, queries: 9}
  - {database: myapp/users, node: n1, at: 200s, queries: 3}
faults:
  - {crash: machine, node: n3, at: 20s, back: never}
  - {crash: machine, node: n1, at: {event: member taken in anew}, back: 12s}
  - {crash: machine, node: n2, at: 180s, back: never}
expect:
  - {seen: copy complete, at: 170s}
  - answered: all
