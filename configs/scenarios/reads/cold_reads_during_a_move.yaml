title: Reads that meet a move or a repair wait for it, and do not wake their database (P69)
story: |
  Clients keep reading a few hibernating databases at every node. Meanwhile n4 joins and gets its
  share of the replicas, and then replaces the lost n3. Many reads find their database fenced, or the
  other members a step ahead.
nodes:
  count: 4
  late: [n4]
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 1s
  rebalance_after: 10s
  replace_after: 4s
workload:
  - {database: shop/t, among: 12, node: n1, at: 2s, every: 50ms, until: 8s, writes: 1}
  - {database: shop/t, among: 12, node: n1, at: 21s, every: 10ms, until: 50s, writes: 0, cold: true}
  - {database: shop/t, among: 12, node: n2, at: 21s, every: 10ms, until: 50s, writes: 0, cold: true}
  - {database: shop/t, among: 12, node: n4, at: 21s, every: 10ms, until: 50s, writes: 0, cold: true}
faults:
  - {start: node, node: n4, at: 15s}
  - {crash: machine, node: n3, at: 38s, back: never}
expect:
  - {seen: move begun, at: 38s}
  - {seen: repair begun, at: 50s}
  - {never: woken, after: 20s}
lasts: 51s
