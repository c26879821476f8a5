title: A store is put back to where nobody knows better (P62, P5)
story: |
  Found by the seed 3002356 of the profile cluster, shrunk from 17 faults and 6 clients. The only
  member of a database is cut off, sleeps and wakes several times, and its store is then put back to
  a copy from the beginning of that. No peer has heard of a promise since, so none can tell it; it
  writes the same versions again, which nobody but the lost store has ever had. The check of the
  world remembered them.
seed: 3002356
lasts: 62125ms
nodes: {count: 2, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 11100ms, node: n1, until: 71s, every: 7s}
faults:
  - {partition: both, at: 36081ms, node: n2, for: 45s, side: [n1]}
  - {rollback: store, at: 57112ms, node: n1}
  - {backup: disk, at: 38924ms, node: n1}
