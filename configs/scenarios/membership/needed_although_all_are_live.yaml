title: An incomplete member reaches both others, which cannot reach each other
story: |
  n3 rejoins, and is killed once it is a voter. n1 and n2 are cut off from each other, so neither
  leads. n3 gets no response, so it starts by itself and forms a quorum with one of them.
seed: 305
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 70s, every: 500ms, writes: 0.8}
faults:
  - {wipe: disk, node: n3, at: 9s, back: 1s}
  - {kill: node, node: n3, at: 10948ms, back: 1s}
  - {partition: both, node: n1, source: n2, at: 10948ms, for: 55s}
expect:
  - {seen: copy complete, node: n3, at: 35s}
