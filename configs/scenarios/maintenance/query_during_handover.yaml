title: A query arrives while the leader hands over (R38, R68)
story: |
  n1 is decommissioned while it leads, so it hands over, and its process is paused meanwhile. A query that
  arrives in this moment waits at its gate.
seed: 1
lasts: 12s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
  - {database: shop/orders, at: {event: VotersRemoved, after: 2ms}, node: n1, queries: 3, strong: true}
  - {database: shop/orders, at: {event: "handover begun"}, node: n1}
faults:
  - {decommission: node, at: 6180ms, node: n1, source: n1}
  - {pause: node, at: {event: "handover begun", after: 2ms}, node: n1}
expect:
  - {seen: handover begun, node: n1}
  - {answered: all}
