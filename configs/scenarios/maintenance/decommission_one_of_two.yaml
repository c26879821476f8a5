title: The leader of a database with two replicas is decommissioned (R68)
story: |
  Earlier releases offered two replicas. No election succeeds without the leader's vote, which it
  gives in the handover.
nodes: {count: 3, replication_factor: 2, health_interval: 1s, hibernation_timeout: 10s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 4s, every: 200ms, until: 30s, writes: 0.7}
faults:
  - {decommission: node, source: n1, at: 10s}
expect:
  - {seen: handover complete, node: n1}
  - {seen: replaced here, node: n1, at: 30s}
  - {answered: all}
