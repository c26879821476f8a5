title: A node that joins many databases fills without a pause, and gets no more than its share
story: |
  Three nodes have dozens of hibernating replicas each when n4 joins. All three give it replicas at
  once, several at a time. No move counts as trouble, for which the others would wait, and no replica
  moves back.
lasts: 62s
nodes:
  count: 4
  late: [n4]
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 1s
  rebalance_after: 20s
workload:
  - {database: shop/t, among: 1000, node: n1, at: 2s, every: 200ms, until: 14s, writes: 1}
faults:
  - {start: node, node: n4, at: 20s}
expect:
  - {never: move begun, at: 40s}
  - {seen: move begun, at: 50s, at_most: 47}
  - {never: move begun, after: 50s}
  - {never: move begun, node: n4}
  - {never: woken, after: 20s}
