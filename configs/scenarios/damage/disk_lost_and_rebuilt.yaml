title: A member's disk is lost, and its databases are rebuilt (P54)
story: |
  n3 gets an empty disk while clients write. It learns from its peers that it is a member, and
  requests a rebuild. The leader's node removes its old node id, and n3 joins under a new one and
  copies every row. Clients notice nothing, and the next sleep is sealed. Then n1 loses its disk,
  and n3 is one of the two that have all data.
seed: 70
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 18s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 40s, until: 44s, every: 100ms, writes: 0.5}
faults:
  - {wipe: disk, node: n3, at: 10s, back: 1s}
  - {wipe: disk, node: n1, at: 39900ms, back: 1s}
expect:
  - {seen: copy complete, node: n3, at: 14s, times: 1}
  - {seen: sleep sealed, after: 14s, at: 32s, times: 1}
  - {state: active, database: myapp/users, node: n1, at: 42500ms}
  - {seen: copy complete, node: n1, after: 40s, times: 1}
  - {seen: sleep sealed, after: 44s, times: 1}
  - {acknowledged: 250, database: myapp/users}
  - answered: all
