title: While its process exits, a member learns that the others hibernated and woke (P33)
story: |
  Found by the profile operators. n2 is cut off, and another process takes its place. When all
  delayed messages arrive, n2 stops its rqlited, because the group no longer accepts it. Then it
  learns of a sleep, and of the wake after it. It must not reopen its gate.
seed: 38
lasts: 46s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, replace_after: 5s, maintenance: 10s}
workload:
  - {database: shop/d1, at: 43445ms, node: n1}
  - {database: shop/d1, at: 16896ms, node: n2, until: 70s, every: 5s}
faults:
  - {duplicate: node, at: 35554ms, node: n2}
  - {partition: out, at: 18186ms, node: n2, side: [n2]}
  - {crash: machine, at: 27995ms, node: n1, back: 8s}
  - {hold: both, at: 35191ms, node: n2, for: 20s, side: [n2]}
