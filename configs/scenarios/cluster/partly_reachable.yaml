title: One-way partitions, pauses and a slow disk cause no replacement (P50)
story: |
  For a long time n1 receives nothing from n3, and later the reverse. n2 reaches both, so no
  majority considers either down. Then n3 is paused repeatedly, each time for less than
  `replace_after`, and finally its disk is very slow. No member is replaced, and clients keep
  writing.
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
