title: Without a healthy majority the leader stays, and writes fail with storage-low (P78, P37)
story: |
  n2 and then the leader n1 fall below their reserves. Writes are rejected, and reads are answered.
  As soon as n2 has room again, a healthy member takes over.
seed: 1
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n3, at: 8s, writes: 1}
  - {database: myapp/users, node: n3, at: 9s, writes: 0}
  - {database: myapp/users, node: n1, at: 13s, writes: 1}
faults:
  - {fill: reserve, node: n2, at: 5s, for: 6s}
  - {fill: reserve, node: n1, at: 6s, for: 10s}
expect:
  - {failed: 1}
  - {error: storage-low}
  - {never: election started, after: 5s, at: 11s}
  - {seen: election started, after: 11s, at: 12s}
