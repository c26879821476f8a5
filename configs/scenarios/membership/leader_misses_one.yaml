title: A machine that only the leader cannot reach is not replaced (P50)
story: |
  The link between the leader n1 and n3 is cut. n2 reaches both, and reports that in its heartbeats.
  The fault may just as well be the leader's, so n3 stays a member.
seed: 50
lasts: 50s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 60s, replace_after: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 45s, every: 500ms, writes: 0.8}
faults:
  - {partition: both, node: n1, source: n3, at: 8s, for: 30s}
expect:
  - {never: replacement needed}
  - {answered: all}
