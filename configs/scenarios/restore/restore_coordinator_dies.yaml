title: The coordinator of a restore dies after the fence (H4)
story: |
  No successor was accepted, and the operator's node is gone. The two other members continue at the
  end of the generation, with every write.
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 2s}
  - {database: shop/orders, node: n2, at: 4s, every: 200ms, until: 23s, writes: 0.7}
faults:
  - {restore: earlier, times: 5, database: shop/orders, node: n1, at: 10s}
  - {kill: node, node: n1, at: {event: ReadLogEnd}, back: never}
expect:
  - {seen: reconfiguration resumed, after: 10s, at: 16s}
  - {state: active, database: shop/orders, node: n2, at: 22s}
