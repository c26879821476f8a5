title: The node of a paused leader comes back without its data, and its notices are lost
story: |
  No client comes. The followers list with each heartbeat whom they follow, and so learn that nobody
  leads.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
faults:
  - {wipe: databases, node: n1, at: 7s, back: 0}
  - {disturb: network, loss: 1.0, at: 6900ms, for: 1500ms}
expect:
  - {seen: election started, after: 7s, at: 13s}
  - {seen: copy complete, node: n1}
