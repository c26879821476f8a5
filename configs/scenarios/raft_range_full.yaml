title: Five databases share two Raft ports, and wake together while a machine is down (F360, F84)
story: |
  Each of three nodes has two Raft ports. Five databases are created one after another, and
  hibernate. Then n3 loses power, so no member could get another address, and clients use all five
  at the same time. Each wakes on the port that its Raft group knows.
seed: 73
lasts: 100s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, narrow: [n1, n2, n3]}
workload:
  - {database: myapp/a, node: n1, at: 4s, writes: 1}
  - {database: myapp/b, node: n2, at: 12s, writes: 1}
  - {database: myapp/c, node: n3, at: 20s, writes: 1}
  - {database: myapp/d, node: n1, at: 28s, writes: 1}
  - {database: myapp/e, node: n2, at: 36s, writes: 1}
  - {database: myapp/a, node: n1, at: 60s, until: 70s, every: 200ms, writes: 1}
  - {database: myapp/b, node: n2, at: 60s, until: 70s, every: 200ms, writes: 1}
  - {database: myapp/c, node: n1, at: 60s, until: 70s, every: 200ms, writes: 1}
  - {database: myapp/d, node: n2, at: 60s, until: 70s, every: 200ms, writes: 1}
  - {database: myapp/e, node: n1, at: 60s, until: 70s, every: 200ms, writes: 1}
faults:
  - {crash: machine, node: n3, at: 50s, back: 30s}
expect:
  - {processes: 0, at: 48s}
  - {processes: 10, at: 65s}
  - {never: port replaced}
  - {answered: all}
