title: A node whose disk is much slower than the others' gives up its leaders (P82)
story: |
  The disk of n1 is slow twice, with a short break. The node stays degraded throughout, and
  recovers by itself.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 60s, leader: n1}
workload:
  - {database: myapp/busy, node: n2, at: 3s, until: 65s, every: 500ms, writes: 1}
  - {database: myapp/quiet, node: n2, at: 3s, writes: 1}
  - {database: myapp/quiet, node: n2, at: 30s, writes: 1}
  - {database: myapp/new, node: n2, at: 25s, writes: 1}
faults:
  - {slow: disk, node: n1, at: 10s, for: 15s, factor: 500}
  - {slow: disk, node: n1, at: 28s, for: 12s, factor: 500}
expect:
  - {seen: election started, database: myapp/quiet, after: 10s, at: 24s}
  - {never: election started, node: n1, after: 24s, at: 40s}
  - {answered: all, database: myapp/busy, after: 24s, within: 100ms}
  - {seen: node degraded, node: n2, times: 1}
  - {seen: node recovered, node: n2, after: 40s, at: 55s, times: 1}
