title: A member dies just before another one would give up its hibernating replica
story: |
  n1 is decommissioned, and does not know yet that n2 is down. n2 does not respond, so n1 stays
  until it is back.
lasts: 50s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, node: n1, at: 3s, writes: 1}
faults:
  - {crash: machine, node: n2, at: 11900ms, back: 20s}
  - {decommission: node, node: n1, source: n1, at: 12s}
expect:
  - {seen: repair begun, at: 14s}
  - {never: fenced, at: 31s}
  - {seen: replaced here, node: n1, at: 50s}
