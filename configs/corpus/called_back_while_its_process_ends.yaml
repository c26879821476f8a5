title: A member hears at once that the others slept and woke, while its process ends (F12, P33)
story: |
  Found by a seed of the profile operators. n2 hears nothing for a while, and another process takes its place. When all
  messages arrive at once, n2 ends its rqlited, since the group will not take it any more. Then it hears of a sleep, and
  of the end of that sleep. It must not open its door again.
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
