title: A member moves to another Raft port, and its store goes back to before that (P42, P62)
story: |
  Found by the seed 7001890 of the profile cluster, shrunk. The members have stored where it went,
  but its rqlited had not started there yet, so Raft's configuration did not know. Its store went
  back, it learned its own new address from the others, took it for old news, and started there as
  if its group knew: nobody ever called on it.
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
