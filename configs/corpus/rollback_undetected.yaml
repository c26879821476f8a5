title: A store is rolled back, and no peer can detect it (P62, P5)
story: |
  Shrunk from seed 3002356 of the profile cluster. The only member of a database is cut off,
  hibernates and wakes several times, and is then rolled back. No peer has seen its newer promises.
  It writes the same versions again, which only the lost store ever had. The simulator's check
  wrongly remembered them.
seed: 3002356
lasts: 62125ms
nodes: {count: 2, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 11100ms, node: n1, until: 71s, every: 7s}
faults:
  - {partition: both, at: 36081ms, node: n2, for: 45s, side: [n1]}
  - {rollback: store, at: 57112ms, node: n1}
  - {backup: disk, at: 38924ms, node: n1}
