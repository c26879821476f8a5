title: A retired node returns to one that had waited for it as a witness (P64, P71)
story: |
  n1 starts while n3 is down, and then retires it. The heartbeat of n3 once began an exchange.
seed: 376
lasts: 40195313us
nodes: {count: 5, replication_factor: 3, health_interval: 2s, replace_after: 4s}
workload:
  - {database: shop/orders, at: 6s, node: n2}
faults:
  - {restore: earlier, at: 10s, node: n5, database: shop/orders}
  - {kill: node, at: {event: Fetched, nth: 2}, node: n1, back: 25s}
  - {crash: machine, at: 14s, node: n3, back: never}
  - {retire: node, at: 40s, node: n1, source: n3}
