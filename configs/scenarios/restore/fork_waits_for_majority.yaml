title: A fork is acknowledged only when a majority of its members has its contents (H6)
story: |
  Two members are slow to fetch the origin, and the operator waits for one of them.
lasts: 30s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
faults:
  - {fork: database, database: myapp/users, into: myapp/try, at: 15s, for: 0}
  - {slow: disk, node: n2, at: {event: Fetch}, for: 1ms, factor: 100}
  - {slow: disk, node: n3, at: {event: Fetch}, for: 1ms, factor: 100}
expect:
  - {state: hibernating, database: myapp/try}
