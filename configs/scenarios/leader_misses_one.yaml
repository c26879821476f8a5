title: A machine that only the leader does not hear is not replaced (P50, F73)
story: |
  n1 leads, and nothing passes between n1 and n3. n2 hears both, and says so in its heartbeats. The
  fault may as well be the leader's own, so n3 keeps its place and its copy.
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
