title: Heartbeats of earlier processes arrive after the faults are over (P63)
story: |
  Found by seed 110011243 of the profile mixed. The network held messages of nodes that have since
  lost power. Their peers report a duplicate process once, and then nothing more happens.
seed: 110011243
lasts: 71s
nodes: {count: 7, replication_factor: 3, late: [n7], skew: 600s, drift: 200, hibernation_timeout: 1s, stop_timeout: 1s}
workload:
  - {database: shop/users, at: 47674ms, node: n1, writes: 0.7}
  - {database: shop/users, at: 11s, node: n2, until: 71s, every: 7s, queries: 20, writes: 0.7}
  - {database: shop/orders, at: 11s, node: n2, until: 71s, every: 7s, writes: 1.0}
  - {database: shop/users, at: 11s, node: n2, until: 71s, every: 2500ms, queries: 20, writes: 0.7}
  - {database: shop/users, at: 15688ms, node: n3, until: 71s, every: 2500ms, queries: 20, writes: 0.7, strong: true}
  - {database: shop/orders, at: 15525ms, node: n3, until: 52725ms, every: 400ms, writes: 1.0, strong: true}
  - {database: shop/orders, at: 11s, node: n3, until: 71s, every: 400ms, writes: 1.0}
  - {database: shop/orders, at: 11719ms, node: n4, until: 71s, every: 5s, writes: 0.3}
  - {database: shop/users, at: 11s, node: n5, until: 18150ms, every: 50ms, writes: 0.0}
  - {database: shop/users, at: 35348ms, node: n5, until: 71s, every: 2500ms, writes: 1.0}
  - {database: shop/orders, at: 13781ms, node: n5, writes: 0.7}
  - {database: shop/orders, at: 13487ms, node: n6, until: 71s, every: 15s, writes: 0.7}
  - {database: shop/users, at: 11s, node: n7, until: 71s, every: 2500ms, queries: 20, writes: 0.7}
  - {database: shop/users, at: 18462ms, node: n5, until: 71s, every: 50ms, writes: 0.0, cold: true}
faults:
  - {crash: machine, at: 52542ms, node: all, for: 2s, back: 0, factor: 5}
  - {crash: machine, at: 18316ms, node: all, for: 8s, back: 5s, factor: 5}
  - {hold: out, at: 63761ms, node: n1, for: 300ms, back: 5s, factor: 5, side: [n2, n7, n5]}
  - {hold: both, at: 53578ms, node: n3, for: 8s, back: 20s, factor: 5, side: [n2, n1, n7]}
  - {hold: both, at: 34725ms, node: n5, for: 45s, back: 5s, factor: 5, side: [n1, n4, n5, n2]}
  - {repeat: ProcessReady, at: 23307ms, node: n2, for: 8s, factor: 5}
  - {crash: machine, at: 29278ms, node: all, for: 25s, back: 5s, factor: 50}
  - {crash: machine, at: 53699ms, node: all, for: 300ms, back: 0, factor: 50}
