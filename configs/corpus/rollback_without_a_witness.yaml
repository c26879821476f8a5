title: A store is rolled back while the only node that could detect it is down (P62)
story: "It promises an epoch for the second time, which then has two writers. This is the known gap of\nP62. No write may be lost by it, and the nodes have to agree in the end.\n"
seed: 7
lasts: 71s
nodes: {count: 3, replication_factor: 3, skew: 600s, drift: 200, leader: n1}
workload:
  - {database: shop/users, at: 11s, node: n1, until: 49700ms, every: 150ms, writes: 0.0}
  - {database: shop/users, at: 15199ms, node: n2, until: 71s, every: 10s, writes: 0.0, takes: 3035ms}
  - {database: shop/orders, at: 59838ms, node: n2, until: 71s, every: 2500ms, writes: 0.0}
  - {database: shop/orders, at: 13280ms, node: n3, until: 71s, every: 20s, writes: 0.0, takes: 841ms}
  - {database: shop/users, at: 14153ms, node: n3, until: 14853ms, every: 50ms, writes: 0.0}
faults:
  - {rollback: store, at: 42774ms, node: n2, for: 2s, factor: 50}
  - {kill: node, at: 22247ms, node: n1, for: 25s, back: 0, factor: 50}
  - {hold: in, at: 56405ms, node: n2, for: 8s, back: 0, factor: 5, side: [n1]}
  - {stop: node, at: {event: Forget, after: 60ms}, node: n1, for: 2s, back: 20s, factor: 5}
  - {crash: machine, at: {event: Gate, nth: 6}, node: n2, for: 2s, back: 20s, factor: 50}
  - {crash: machine, at: 38360ms, node: n3, for: 8s, back: 20s, factor: 5}
  - {partition: both, at: 44925ms, node: n1, for: 8s, back: 20s, factor: 50, side: [n3]}
  - {kill: node, at: {event: ProcessReady, nth: 2}, node: n2, for: 2s, back: 20s, factor: 50}
  - {backup: disk, at: 27310ms, node: n2}
