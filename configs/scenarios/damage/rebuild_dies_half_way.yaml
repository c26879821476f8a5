title: A machine loses power while its replica is rebuilt (P53, P54)
story: |
  n3 has lost its disk and rejoins. It loses power as the rebuild begins, and again in the middle of
  the next attempt. Its files may be empty or may have voted, so it never starts by itself, which
  could bootstrap a second group. It requests to join again, under a new node id if it has no data,
  and ends up with every row.
seed: 4
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 30s, every: 50ms, writes: 1}
faults:
  - {wipe: disk, node: n3, at: 10s, back: 1s}
  - {crash: machine, node: n3, at: {event: copy begun, after: 20ms}, back: 1s}
  - {crash: machine, node: n3, at: {event: copy begun, nth: 2, after: 50ms}, back: 1s}
expect:
  - {seen: copy begun, node: n3, times: 3}
  - {seen: copy complete, node: n3, at: 30s, times: 1}
  - {seen: sleep sealed, after: 30s}
  - {acknowledged: 400, database: myapp/users}
