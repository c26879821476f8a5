title: All Raft ports are cut during an election
story: |
  One member after the other campaigns, and stays a candidate. When the ports are back, a further
  campaign succeeds.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 28s, writes: 1.0}
faults:
  - {firewall: both, node: all, at: 7s, for: 10s}
  - {kill: rqlited, node: n1, at: 7s}
expect:
  - {seen: election started, after: 17s, at: 27s}
  - {answered: all}
