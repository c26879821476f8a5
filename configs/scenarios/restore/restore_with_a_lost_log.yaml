title: A restore finds one member behind, and one without its log (P67, H4)
story: |
  n1 and n2 commit writes that n3 lacks. Then n2 loses its data, and n1 goes down. n2 does not count
  in a fence, so the restore waits for n1, which has the newest log.
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 9s, writes: 1}
  - {database: shop/orders, node: n3, at: 30s, every: 1s, until: 38s}
faults:
  - {partition: both, node: n3, side: [n3], at: 6s, for: 5s}
  - {crash: machine, node: n1, at: 10s, back: 14s}
  - {wipe: databases, node: n2, at: 10s}
  - {restore: earlier, times: 70, database: shop/orders, node: n3, at: 16s}
expect:
  - {never: fenced, at: 24s}
