title: The leader's rqlited is killed while a client waits
story: |
  It cannot be started again. Its node responds that it has ended, so the others need not wait for
  their checks. They elect another leader before Raft's timer, which takes at least a second, has
  run out.
seed: 10
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 8010ms, writes: 1.0}
faults:
  - {remove: binary, node: n1, at: 7s, for: 4s}
  - {kill: rqlited, node: n1, at: 8s}
expect:
  - {seen: election started, node: n2, after: 8s, times: 1}
  - {slowest: 400ms}
  - {answered: all}
