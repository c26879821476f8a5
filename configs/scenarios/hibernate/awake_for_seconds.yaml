title: A database is awake for less than a heartbeat interval (R44)
story: |
  n3 dies while the database hibernates. A client wakes it just as its repair begins, and it would
  hibernate again before the next heartbeat. So its members search for a replacement as soon as it
  is awake.
seed: 1
lasts: 120s
nodes: {count: 4, replication_factor: 3, health_interval: 10s, hibernation_timeout: 3s, replace_after: 40s}
workload:
  - {database: myapp/users, node: n2, at: 12s, queries: 9}
  - {database: myapp/users, node: n1, at: {event: repair begun}}
faults:
  - {crash: machine, node: n3, at: 40s, back: never}
expect:
  - {seen: repair begun, times: 1}
  - {seen: copy complete, node: n4, at: 115s, times: 1}
