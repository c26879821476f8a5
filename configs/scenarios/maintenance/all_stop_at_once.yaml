title: Nodes that all stop do not wait for each other (R68)
story: |
  No node is left to take over a leader or a client, so each exits at once.
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s, leader: n1}
workload:
  - {database: shop/t0, node: n2, at: 3s, writes: 1}
  - {database: shop/t0, node: n2, at: 20s, writes: 1}
faults:
  - {stop: node, node: n1, at: 10s, back: 2s}
  - {stop: node, node: n2, at: 10s, back: 2s}
  - {stop: node, node: n3, at: 10s, back: 2s}
expect:
  - {seen: node may exit, times: 3, at: 10500ms}
  - {answered: all}
