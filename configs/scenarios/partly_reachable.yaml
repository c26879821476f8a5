title: One-way cuts, pauses and a slow disk replace nobody (F66, P50)
story: |
  For a long time n1 does not hear n3, and later n3 does not hear n1. The third member hears both,
  so no majority misses either. Then n3 stands still again and again, each time for less than
  `replace_after`, and at last its disk is very slow. Nobody is replaced, and clients go on writing.
seed: 66
lasts: 130s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 120s, every: 200ms, writes: 0.8}
faults:
  - {partition: in, node: n1, source: n3, at: 8s, for: 25s}
  - {partition: in, node: n3, source: n1, at: 36s, for: 25s}
  - {pause: node, node: n3, at: 65s, for: 8s}
  - {pause: node, node: n3, at: 76s, for: 8s}
  - {slow: disk, node: n3, at: 90s, for: 25s, factor: 200}
expect:
  - {never: replacement needed}
  - {acknowledged: 400, database: myapp/users}
