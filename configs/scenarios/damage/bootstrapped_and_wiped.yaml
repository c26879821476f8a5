title: A member that has bootstrapped loses its data, and never bootstraps again (P12)
story: |
  Three members bootstrap a database, and a client writes to it. n3 loses its disk, and later n2
  loses its replicas but keeps its store. With a blank log under its old node id, either could elect
  a member that lacks acknowledged writes. Both join under new node ids instead.
seed: 400
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1m}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 35s, every: 200ms, writes: 1}
faults:
  - {wipe: disk, node: n3, at: 8s, back: 1s}
  - {wipe: databases, node: n2, at: 22s, back: 1s}
expect:
  - {seen: copy complete, node: n3, times: 1}
  - {seen: copy complete, node: n2, times: 1}
  - {acknowledged: 140, database: myapp/users}
