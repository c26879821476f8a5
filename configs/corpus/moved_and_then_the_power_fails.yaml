title: One of two members changes its Raft port, and then all machines lose power (F47, F33)
story: |
  Shrunk from seed 1280 of the profile cluster. The group had not learnt the new address yet, and
  never reached that member again.
seed: 1280
lasts: 53250ms
nodes: {count: 7, replication_factor: 2}
workload:
  - {database: shop/users, at: 11s, node: n7, until: 71s, every: 2500ms}
faults:
  - {crash: machine, at: 51103ms, node: all}
