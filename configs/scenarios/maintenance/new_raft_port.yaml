title: Machines come back with another Raft port, and keep their replicas (P79)
story: |
  First one member of an awake and of a hibernating database gets another Raft port, and later all
  three at once. Their hosts stay the same. Each time the next generation has the new addresses, and
  nothing is copied.
seed: 1
lasts: 60s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 5s, leader: n1}
workload:
  - {database: myapp/asleep, node: n1, at: 3s, writes: 1}
  - {database: myapp/busy, node: n1, at: 3s, until: 29s, every: 500ms, writes: 1}
  - {database: myapp/busy, node: n3, at: 22s, writes: 1}
  - {database: myapp/busy, node: n2, at: 32s, until: 50s, every: 500ms, writes: 1}
  - {database: myapp/asleep, node: n3, at: 45s, writes: 1}
faults:
  - {readdress: port, node: n3, at: 20s, back: 1s}
  - {readdress: port, node: all, at: 30s, back: 1s}
expect:
  - {answered: all}
  - {slowest: 3s}
  - {seen: reconfigured, database: myapp/asleep, times: 2}
  - {seen: reconfigured, database: myapp/busy, at: 23s}
  - {never: woken, database: myapp/asleep, at: 44s}
  - {never: copy begun}
