title: A follower's gateway asks the leader first
story: |
  n1 leads six databases, and a firewall has just closed the port of n2 for forwarded queries. The
  gateway of n3 has not forwarded a query yet, but its node knows the leader, so none waits for n2.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/t, among: 6, node: n1, at: 2s, until: 5s, every: 100ms, writes: 1.0}
  - {database: shop/t, among: 6, node: n3, at: 7100ms, until: 7700ms, every: 30ms}
faults:
  - {firewall: gateway, node: n2, at: 7s, for: 1500ms}
expect:
  - {answered: all, database: shop/t, among: 6, after: 7s, within: 300ms}
