title: A repeated exit arrives while the next start reserves its ports (F22)
story: |
  Shrunk from seed 3403058. The exit names the last run, which has ended, and must change nothing.
seed: 5403058
lasts: 20384766us
nodes: {count: 5, replication_factor: 3, health_interval: 3s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 11s, node: n5, until: 44s, every: 150ms}
  - {database: other/d0, at: 2s, node: n1}
  - {database: other/d1, at: 2s, node: n1}
faults:
  - {repeat: ProcessExited, at: {event: PortsReserved, nth: 5}, node: n5}
  - {fill: disk, at: {event: ProcessExited, nth: 2}, node: n1, for: 2s}
  - {crash: machine, at: {event: ReservePorts, nth: 2, after: 400ms}, node: n4, back: 30s}
