title: The member that a gateway forwards queries to dies
story: |
  Clients of n5 query through one hop, and the preferred member loses power. Queries in flight may
  have run, and are not resent. Later ones go to the next member, and only the first few wait for
  the connect timeout. Then members are paused, killed and cut off in turn. Each query gets one
  response, and no acknowledged write is lost.
seed: 93
lasts: 40s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1m}
workload:
  - {database: myapp/users, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n5, at: 5s, until: 30s, every: 25ms, writes: 0.5}
  - {database: myapp/users, node: n4, at: 5s, until: 30s, every: 25ms, writes: 0.5}
faults:
  - {crash: machine, node: n1, at: 8s, back: 4s}
  - {crash: machine, node: n2, at: 16s, back: 3s}
  - {kill: worker, node: n3, at: 22s}
  - {partition: both, node: n3, at: 24s, for: 3s}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {acknowledged: 700, database: myapp/users}
  - {answered: 1900}
  - {state: absent, database: myapp/users, node: n5, at: 40s}
  - {state: absent, database: myapp/users, node: n4, at: 40s}
