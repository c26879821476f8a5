title: A world is not quiescent while an only replica moves (R68)
story: |
  A decommissioned node steps down after the faults are over. The simulator's check mistook that for
  needless work.
seed: 83000258
lasts: 70s
nodes: {count: 4, health_interval: 3s, stop_timeout: 1s, replace_after: 5s}
workload:
  - {database: shop/d0, at: 34106ms, node: n1, until: 70s, every: 9s, writes: 0.6}
  - {database: shop/d0, at: 18395ms, node: n3, until: 70s, every: 2s, writes: 0.6}
  - {database: shop/d1, at: 34011ms, node: n1, until: 70s, every: 9s, writes: 0.6}
  - {database: shop/d1, at: 19616ms, node: n4, until: 70s, every: 2s, writes: 0.6}
faults:
  - {decommission: node, at: 25856ms, node: n3, source: n2}
  - {recommission: node, at: 25906ms, node: n4, source: n2}
  - {decommission: node, at: 45158ms, node: n1, source: n1}
  - {stop: node, at: 45208ms, node: n1, back: 20s}
  - {drop: database, at: 27960ms, node: n3, database: shop/d1}
  - {hold: out, at: 17253ms, node: n3, for: 20s, back: 20s, side: [n3]}
  - {partition: out, at: 11960ms, node: n3, for: 20s, back: 20s, side: [n3]}
  - {hold: out, at: 18510ms, node: n3, for: 3s}
  - {hold: out, at: 16722ms, node: n3, for: 3s}
