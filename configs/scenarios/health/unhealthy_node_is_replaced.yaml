title: An unhealthy node is replaced like a dead one (P78)
story: |
  n1 leads a busy database, and has a replica of one that hibernates. Its disk falls below the
  reserve. Another member takes over the lead, and after replace_after the spare node takes both of
  its places.
seed: 1
lasts: 50s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, replace_after: 10s, leader: n1, late: [n4]}
workload:
  - {database: myapp/asleep, node: n1, at: 3s, writes: 1}
  - {database: myapp/busy, node: n2, at: 3s, until: 48s, every: 500ms, writes: 0.5}
faults:
  - {start: node, node: n4, at: 6s}
  - {fill: reserve, node: n1, at: 12s, for: 1m}
expect:
  - {never: replaced here, at: 22s}
  - {seen: election started, database: myapp/busy, after: 12s, at: 13s}
  - {seen: copy complete, node: n4, database: myapp/busy, at: 35s}
  - {seen: reconfigured, database: myapp/asleep, times: 1, at: 25s}
  - {seen: replaced here, node: n1, times: 2}
  - {acknowledged: 35, database: myapp/busy}
