title: A long write keeps its leader
story: |
  n1 leads two databases, and should give one away. Each is in the middle of a long write, which
  stands for an open transaction. n1 cancels both handovers, serves the reads that have waited, and
  tries again later.
lasts: 40s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 3000ms, every: 500ms, until: 30s, writes: 0}
  - {database: shop/t1, node: n2, at: 3300ms, every: 500ms, until: 30s, writes: 0}
  - {database: shop/t0, node: n1, at: 12s, writes: 1, takes: 9s}
  - {database: shop/t1, node: n1, at: 12s, writes: 1, takes: 9s}
expect:
  - {seen: handover cancelled, times: 2}
  - {never: election started, after: 6s, at: 21s}
  - {seen: handover complete, times: 1}
  - {answered: all}
