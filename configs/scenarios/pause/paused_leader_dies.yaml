title: The machine of a paused leader dies, and a write follows
story: |
  The followers check it, and elect one of themselves.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 7s, writes: 1.0}
faults:
  - {crash: machine, node: n1, at: 6900ms, back: never}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {seen: election started, after: 7s, at: 7600ms, times: 1}
  - {slowest: 900ms}
  - {answered: all}
