title: A flapping machine is not replaced (R44)
story: |
  n3 loses power repeatedly, and is back within seconds each time. It is never down for long enough
  to be replaced.
seed: 50
lasts: 80s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 60s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: 6s}
  - {crash: machine, node: n3, at: 20s, back: 6s}
  - {crash: machine, node: n3, at: 32s, back: 6s}
  - {crash: machine, node: n3, at: 44s, back: 6s}
expect:
  - {never: replacement needed}
  - {acknowledged: 400, database: myapp/users}
