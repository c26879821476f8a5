title: A disk falls below its reserve during a copy
story: |
  n3 dies, and n4 begins to copy its replica. Then n4's disk falls below the reserve. It stops the
  copy, which would fill the disk altogether. n5 has joined meanwhile, and takes the place.
seed: 1
lasts: 60s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, replace_after: 5s, late: [n4, n5]}
workload:
  - {database: myapp/users, node: n1, at: 3s, until: 58s, every: 1s, writes: 1}
faults:
  - {start: node, node: n4, at: 5s}
  - {slow: start, node: n4, at: 6s, for: 8s}
  - {crash: machine, node: n3, at: 8s, back: never}
  - {fill: reserve, node: n4, at: {event: copy begun, after: 100ms}, for: 2m}
  - {start: node, node: n5, at: 20s}
expect:
  - {seen: copy paused, node: n4, times: 1}
  - {seen: copy complete, node: n5}
  - {answered: all}
