title: A long write delays a stop only for some seconds (R68)
story: |
  n1 gets SIGTERM during a write that stands for a long transaction. It waits for that twice, and
  serves the reads in between. Then it hands over all the same.
lasts: 45s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s, leader: n1}
workload:
  - {database: shop/t0, node: n2, at: 3s, every: 300ms, until: 25s, writes: 0}
  - {database: shop/t0, node: n2, at: 9s, writes: 1, takes: 20s}
faults:
  - {stop: node, node: n1, at: 10s, back: 20s}
expect:
  - {seen: handover cancelled, node: n1, times: 2}
  - {seen: handover forced, node: n1, after: 16s, at: 18s}
  - {seen: handover complete, node: n1, at: 18s}
  - {seen: node may exit, node: n1, at: 18s}
