title: A member is cut off before its new port is stored (P6, F47)
story: |
  n2's Raft port is taken at a wake, and it chooses another under a promised epoch. Just then it is
  cut off. A majority must store the new address first, so n2 does not start, and retries once it is
  reachable.
seed: 72
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 10s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 50s, every: 100ms, writes: 1}
faults:
  - {steal: raft, node: n2, database: myapp/users, at: 18s, for: 1m}
  - {partition: both, node: n2, at: {event: port replaced, after: 4ms}, for: 5s}
expect:
  - {seen: start postponed, node: n2}
  - {acknowledged: 100, database: myapp/users}
