title: Nodes with different timeouts replace a frozen leader
story: |
  n3 waits 5 s for a leader, and n2 only 400 ms. Both use the longer time, so n2 waits for the
  support of n3, which it needs. n3 is short of disk, so that no transfer from the degraded leader
  comes first.
lasts: 50s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  leader: n1
  own: [{node: n3, leader_timeout: 5s}]
workload:
  - {database: shop/orders, node: n2, at: 3s, every: 1s, until: 5s, writes: 1}
  - {database: shop/orders, node: n2, at: 10s, every: 1s, until: 35s, writes: 0}
faults:
  - {fill: reserve, node: n3, at: 6s, for: 37s}
  - {partition: both, node: n1, at: 8s, for: 35s}
expect:
  - {answered: all, after: 20s, within: 1s}
