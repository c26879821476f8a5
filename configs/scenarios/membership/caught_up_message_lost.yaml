title: The message that a new replica has caught up is lost
story: |
  n3 is decommissioned, and n4 joins in its place. Just as n4 has caught up, its messages are lost
  for a moment. The leader's node would wait for ever and n3 could never leave, so it polls n4.
seed: 2
lasts: 20s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
faults:
  - {decommission: node, at: 7s, node: n1, source: n3}
  - {partition: out, at: {event: "copy complete"}, node: n4, for: 300ms}
expect:
  - {seen: member left, at: 15s}
