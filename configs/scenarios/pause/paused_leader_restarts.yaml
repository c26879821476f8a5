title: The node of a paused leader is killed, and started again at once
story: |
  Its followers get no query. They learn from its new process that it no longer leads, and the
  database hibernates.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 8s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
faults:
  - {kill: node, node: n1, at: 6s, back: 500ms}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {processes: 0, node: n1, at: 6400ms}
  - {state: hibernating, database: shop/orders, node: n2, at: 29s}
