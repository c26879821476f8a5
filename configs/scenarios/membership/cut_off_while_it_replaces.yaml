title: The leader is cut off while it replaces a member (P6, P53)
story: |
  n3 was down, and n1 is cut off just before it replaces n3 with n4. n2 and the returning n3
  continue without it. n1 returns, and n2 loses its disk at once. Nothing is lost: n3 still has its
  replica, because no list of members may omit it before its voter is removed.
seed: 44
lasts: 60s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s, leader: n1}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 20s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 25s, until: 31s, every: 100ms, writes: 1}
faults:
  - {crash: machine, node: n3, at: 8s, back: 16s}
  - {partition: both, node: n1, at: {event: candidate nominated, after: 500us}, for: 9s}
  - {wipe: disk, node: n2, at: 30.33s}
expect:
  - {acknowledged: 250, database: myapp/users}
