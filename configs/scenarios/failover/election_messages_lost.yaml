title: All pre-vote messages are lost, and Raft's timer elects a leader
story: |
  At a wake, the nodes lose all their messages from the moment when the members start. Raft has its
  own connections. Its timer starts the election, and the client is answered.
seed: 1
lasts: 15s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 10s, writes: 1.0}
faults:
  - {disturb: network, loss: 1.0, at: {event: Start, nth: 2, after: 15ms}, for: 3s}
expect:
  - {state: hibernating, database: shop/orders, at: 9s}
  - {never: election started, after: 10s}
  - {seen: woken, node: n1, after: 11s, at: 12200ms}
  - {slowest: 2500ms}
  - {answered: all}
