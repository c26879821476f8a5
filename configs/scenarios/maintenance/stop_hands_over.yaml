title: A node hands its leaders over before it stops (R68)
story: |
  n1 leads four busy databases, and gets SIGTERM. The other nodes lead them all before it exits, so
  no query waits for a failover, and none is in doubt.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s, leader: n1}
workload:
  - {database: shop/t0, node: n2, at: 3000ms, every: 40ms, until: 16s, writes: 1}
  - {database: shop/t1, node: n3, at: 3300ms, every: 70ms, until: 16s, writes: 0.5}
  - {database: shop/t2, node: n2, at: 3600ms, every: 500ms, until: 16s, writes: 1}
  - {database: shop/t3, node: n3, at: 3900ms, every: 4s, until: 16s, writes: 1}
faults:
  - {stop: node, node: n1, at: 10s, back: 10s}
expect:
  - {seen: handover complete, node: n1, times: 4, at: 11s}
  - {never: node may exit, at: 12s}
  - {seen: node may exit, node: n1, at: 13s}
  - {never: election started, after: 11s}
  - {answered: all, after: 8s, within: 500ms}
