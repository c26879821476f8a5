title: A paused follower's node is killed just after it has confirmed the pause (P80)
story: |
  The new process knows of no promise, so it waits for as long as one lasts before it starts
  rqlited. The leader does not hear of the restart in that time.
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 7s, writes: 0.0, strong: true}
faults:
  - {kill: node, node: n2, at: 7005ms, back: 0}
  - {hold: out, node: n2, source: n1, at: 7005ms, for: 1s}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {seen: paused, after: 8s, times: 1}
  - {answered: all}
