title: A wake takes the epoch of a restore, just before the fence (H4, P3)
story: |
  n3 is down, so the restore needs n2. Between its promise and the fence, a client wakes n2, which
  thereby rejects that epoch. The coordinator gets a later one, and the client writes to the successor.
lasts: 20s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: shop/orders, at: 2s, every: 200ms, until: 4s, writes: 1}
  - {database: shop/orders, node: n2, at: 14050ms, writes: 1}
faults:
  - {crash: machine, node: n3, at: 9s, back: 10s}
  - {restore: earlier, times: 2, database: shop/orders, node: n1, at: 14s}
expect:
  - {seen: reconfigured, node: n1, after: 14s, at: 18s}
  - {never: reconfiguration resumed}
  - {answered: all}
