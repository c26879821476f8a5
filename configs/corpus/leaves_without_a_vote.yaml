title: A decommissioned member loses its vote, and the leader dies before recording that (F292)
story: |
  The next leader took n2 for a member that was still joining, and waited for it for half a minute.
  Meanwhile the clients of n2's gateway got errors.
seed: 92001956
lasts: 21s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 13776ms, node: n3, writes: 0.7}
  - {database: shop/orders, at: 12461ms, node: n1}
  - {database: shop/orders, at: {event: "repair begun"}, node: n2}
faults:
  - {decommission: node, at: 8472ms, node: n3, source: n2}
  - {partition: out, at: {event: "copy complete"}, node: n4, side: [n2, n4]}
  - {crash: machine, at: {event: VotersRemoved, after: 1ms}, node: n4}
