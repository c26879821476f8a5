title: A new member is restarted after a list has named its port, and before its order (P42)
story: |
  n4 gets the place of n2, under the Raft port that it has offered. The order to join is lost, the
  database falls asleep, and n4 loses its power. It has stored no port, and gets its copy all the same.
seed: 94143737
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n2, queries: 3}
  - {database: shop/orders, at: {event: "sleep sealed", after: 900ms}, node: n1}
  - {database: shop/orders, at: 12013ms, node: n3}
faults:
  - {retire: node, at: 9718ms, node: n1, source: n2}
  - {partition: in, at: {event: "newcomer named", after: 1ms}, node: n1, for: 4s, side: [n4]}
  - {crash: machine, at: {event: "woken for a repair", after: 2ms}, node: n4, back: 0}
expect:
  - {seen: copy complete, node: n4}
