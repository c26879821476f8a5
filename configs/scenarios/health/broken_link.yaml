title: One end of a broken link steps back (P82)
story: |
  n3 leads, and n2 cannot reach it. Each takes the other for dead, so n1 chooses between them.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 60s, leader: n3}
workload:
  - {database: myapp/busy, node: n2, at: 3s, until: 65s, every: 500ms, writes: 1}
  - {database: myapp/quiet, node: n2, at: 3s, writes: 1}
  - {database: myapp/quiet, node: n2, at: 30s, writes: 1}
  - {database: myapp/new, node: n2, at: 25s, writes: 1}
faults:
  - {partition: both, node: n3, source: n2, at: 10s, for: 30s}
expect:
  - {seen: election started, database: myapp/quiet, after: 10s, at: 25s}
  - {answered: all, database: myapp/busy, after: 25s, within: 100ms}
  - {seen: node degraded, node: n1, times: 1}
  - {seen: node recovered, node: n1, after: 40s, at: 55s, times: 1}
