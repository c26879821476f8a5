title: The news that a copy is complete is lost (F318)
story: |
  An operator takes n3 out of service, and n4 gets a copy in its place. Just as that copy is
  complete, nothing passes from n4 for a moment. The leader's node would wait for this news for
  ever, and n3 could never leave. So it asks.
seed: 1
lasts: 20s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
faults:
  - {decommission: node, at: 7s, node: n1, source: n3}
  - {partition: out, at: {event: "copy complete"}, node: n4, for: 300ms}
expect:
  - {seen: member left, at: 15s}
