title: Traffic that bypasses the gateway keeps a database awake
story: |
  Nobody queries myapp/users through the gateway, but a local process reads from rqlited's HTTP port
  once a second. rqlite's own counters, minus the node's probes, reveal it. The database stays awake
  until that ends.
seed: 13
lasts: 30s
nodes: {hibernation_timeout: 4s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 2s, until: 18s, every: 900ms, writes: 0.2, direct: true}
expect:
  - {never: hibernated, database: myapp/users, at: 18s}
  - {seen: hibernated, database: myapp/users, times: 1}
  - {state: active, database: myapp/users, at: 17s}
  - {state: hibernating, database: myapp/users, at: 30s}
  - {answered: all}
