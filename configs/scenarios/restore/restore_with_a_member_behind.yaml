title: A restore's majority includes a member that lacks the last writes (H4)
story: |
  The rqlited of n3 is down while the others commit. Then n2 fails. The generation ends with the
  newest log, so the undo brings every acknowledged write back.
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 2s, every: 100ms, until: 22s, writes: 0.7}
faults:
  - {remove: binary, node: n3, at: 8s, for: 5s}
  - {kill: rqlited, node: n3, at: 8s}
  - {crash: machine, node: n2, at: 9900ms, back: 8s}
  - {restore: earlier, times: 40, database: shop/orders, node: n1, at: 10s}
  - {restore: undo, database: shop/orders, node: n2, at: 21s}
expect:
  - {seen: reconfigured, after: 10s, at: 18s}
  - {seen: reconfigured, after: 21s, at: 23s}
