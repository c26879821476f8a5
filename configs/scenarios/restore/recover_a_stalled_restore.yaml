title: A restore stalls between a new member and a rolled-back one, and is recovered (P68)
story: |
  A fourth member is listed, and its node is killed before it has its copy. A restore begins, and
  a member is rolled back just before the fence. Two intact members of four are no majority, so the
  database stays fenced until an operator recovers it, from the newest of their logs.
seed: 139
lasts: 50s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, stop_timeout: 1s}
workload:
  - {database: shop/orders, at: 4123ms, node: n1, until: 11s, every: 300ms, writes: 1}
  - {database: shop/orders, at: 45s, node: n3, writes: 1}
faults:
  - {backup: disk, at: 6s, node: n2}
  - {resize: database, at: 10s, node: n1, database: shop/orders, replicas: 4}
  - {kill: node, at: {event: new member, after: 8ms}, node: n4, back: 6s}
  - {restore: earlier, at: 12s, node: n1, database: shop/orders, times: 2}
  - {rollback: disk, at: {event: fenced}, node: n2, back: 1s}
  - {recover: database, at: 35s, node: n3, database: shop/orders}
expect:
  - {never: reconfigured}
  - {seen: recovered, after: 35s, at: 40s}
  - {never: epoch not granted, after: 36s}
  - {answered: all}
