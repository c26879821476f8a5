title: A member that wakes without a link to the leader leaves its clients to the others
story: |
  The link between n1 and n3 is cut while the database hibernates. n3 is elected at the wake, so the
  replica of n1 does not become ready. Its clients are served through n2, until the link counts as
  broken, and n3 gives up the lead (P82).
seed: 1
lasts: 45s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, leader: n3}
workload:
  - {database: myapp/users, node: n3, at: 3s, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, writes: 1}
  - {database: myapp/users, node: n1, at: 16s, until: 28s, every: 500ms, writes: 1}
faults:
  - {partition: both, node: n1, source: n3, at: 12s, for: 25s}
expect:
  - {never: woken, node: n1, after: 12s, at: 18500ms}
  - {answered: all}
  - {slowest: 3s}
