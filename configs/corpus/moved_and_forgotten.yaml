title: A member changes its Raft port, and its store is rolled back to before that (P42, P62)
story: |
  Shrunk from seed 7001890 of the profile cluster. The members had stored the new address, but
  rqlited had not started there, so Raft's configuration had the old one. After the rollback the
  member learned its new address from its peers and started there without rejoining. The group never
  contacted it.
seed: 7001890
lasts: 40769532us
nodes: {count: 4, replication_factor: 4, hibernation_timeout: 10s, heartbeat: 1s}
workload:
  - {database: shop/orders, at: 14506ms, node: n1}
  - {database: shop/orders, at: 28881ms, node: n2}
faults:
  - {steal: http, at: 31190ms, node: n2}
  - {kill: worker, at: 19359ms, node: n2, database: shop/orders}
  - {crash: machine, at: 25647ms, node: all, back: 5s}
  - {rollback: store, at: 35652ms, node: n2}
  - {steal: raft, at: 18308ms, node: n2, database: shop/orders, for: 25s}
  - {backup: disk, at: 19288ms, node: n2}
