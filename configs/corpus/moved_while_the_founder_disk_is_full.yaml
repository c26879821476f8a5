title: One of three members changes its Raft port while another's disk is full (F47, F50)
story: |
  Shrunk from seed 1219 of the profile cluster. n1's disk is full, and n4 finds its port taken at
  the wake. The third member has a quorum only with n4.
seed: 1219
lasts: 62125ms
nodes: {count: 5, replication_factor: 3}
workload:
  - {database: shop/orders, at: 13823ms, node: n3}
  - {database: shop/users, at: 55533ms, node: n4}
  - {database: shop/users, at: 15147ms, node: n5}
faults:
  - {fill: disk, at: 36854ms, node: n1, for: 25s}
  - {steal: raft, at: 47129ms, node: n4, database: shop/users}
