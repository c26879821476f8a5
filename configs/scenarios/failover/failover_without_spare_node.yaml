title: The machine of the Raft leader dies, and the rest serve, sleep and wake
story: |
  A busy database on three nodes loses a machine: within two heartbeats another member leads,
  clients that went through the dead node go to another one, and no acknowledged write is lost. The
  two sleep and wake without the third.
seed: 20
lasts: 80s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 12s, every: 20ms, writes: 0.8}
  - {database: myapp/users, node: n1, at: 5s, until: 12s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 60s, until: 62s, every: 50ms, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: 8s, back: never}
expect:
  - {state: hibernating, database: myapp/users, node: n2, at: 58s}
  - {processes: 0, at: 58s}
  - {state: active, database: myapp/users, node: n3, at: 62s}
  - {acknowledged: 300, database: myapp/users}
  - {state: down, database: myapp/users, node: n1, at: 62s}
  - {never: hibernated, node: n1}
  - {seen: database created, times: 1}
