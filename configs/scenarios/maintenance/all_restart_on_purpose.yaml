title: A rolling restart keeps a maintenance window open (R68)
story: |
  A machine that is down would be replaced after five seconds. n3 announces its shutdown and is away
  for fifty. Meanwhile the nodes that received the announcement restart too. They learn from their
  peers how long to wait for n3.
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 5s
  maintenance: 60s
workload:
  - {database: shop/orders, node: n1, at: 2s, every: 250ms, until: 80s, writes: 0.7}
faults:
  - {stop: node, node: n3, at: 10s, back: 50s}
  - {stop: node, node: n1, at: 15s, back: 2s}
  - {stop: node, node: n2, at: 25s, back: 2s}
  - {stop: node, node: n4, at: 35s, back: 2s}
expect:
  - {never: replacement needed}
