title: A node that announces its restart is not replaced (R68)
story: |
  A machine that is down would be replaced after five seconds. n3 gets SIGTERM and announces its
  shutdown. It returns after twenty seconds, and is still a member.
seed: 72
lasts: 60s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 5s
  maintenance: 30s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 50s, every: 100ms, writes: 0.8}
faults:
  - {stop: node, node: n3, at: 10s, back: 20s}
expect:
  - {seen: node shutting down, after: 10s, at: 12s}
  - {never: replacement needed}
  - {acknowledged: 300, database: myapp/users}
