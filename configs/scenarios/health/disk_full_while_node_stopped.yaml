title: A disk fills unnoticed while its node is paused
story: |
  A node stops its replicas before a statement can meet a full disk (P37). But n3's node is paused
  while its disk fills, so a few statements fail there. The comparison before the next sleep detects
  that (P38), and n3 replays its log, which still has them.
seed: 3
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 1s, every: 200ms, until: 12s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 50s, every: 500ms, until: 55s, writes: 0.5, strong: true}
faults:
  - {pause: node, at: 3s, node: n3, for: 6s}
  - {fill: disk, at: 4s, node: n3, for: 1s}
expect:
  - {seen: log replayed, node: n3, times: 1}
  - {seen: hibernated, at: 45s}
  - acknowledged: 40
  - answered: all
