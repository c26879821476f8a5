title: All pre-vote messages of a wake are lost for three seconds
story: |
  At a wake, the nodes lose all their messages from the moment when the members start. They repeat
  their pre-votes, and the client is answered.
seed: 1
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 10s, writes: 1.0}
faults:
  - {disturb: network, loss: 1.0, at: {event: Start, nth: 2, after: 15ms}, for: 3s}
expect:
  - {state: hibernating, database: shop/orders, at: 9s}
  - {seen: woken, node: n1, after: 13s}
  - {slowest: 5500ms}
  - {answered: all}
