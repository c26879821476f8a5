title: The request for a pause arrives after another leader has come and gone (P80)
story: |
  n3 knows no leader by then, as if it had only missed the request. But its log has a write that the
  paused leader lacks, so it refuses.
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 7s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 12s, until: 15s, every: 300ms, writes: 0.0}
faults:
  - {hold: out, node: n1, at: {event: ProcessPaused}, for: 8s}
  - {crash: machine, node: n2, at: 9s, back: never}
expect:
  - {seen: resumed, node: n1, after: 12s}
  - {acknowledged: 2}
