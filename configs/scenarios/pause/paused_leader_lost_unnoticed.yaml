title: The machine of a paused leader dies, and no client comes
story: |
  The followers hold a pre-vote when that node counts as down. Without a leader, nobody could
  replace its replica. No transfer comes first (P82), because n3 is short of disk.
lasts: 25s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1, replace_after: 2s}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
faults:
  - {fill: reserve, node: n3, at: 4500ms, for: 1m}
  - {crash: machine, node: n1, at: 7s, back: never}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {seen: instance started, node: n4, after: 7s}
