title: A new member restarts after it is listed, and before its join order (R44)
story: |
  n4 replaces n2. The join order is lost, and n4 loses power. It still gets its replica.
seed: 1
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s, leader: n1}
workload:
  - {database: shop/orders, at: 4s, node: n2, queries: 3}
  - {database: shop/orders, at: {event: "sleep sealed", after: 900ms}, node: n1}
  - {database: shop/orders, at: 12013ms, node: n3}
  - {database: shop/orders, node: n1, at: {event: repair begun}}
faults:
  - {retire: node, at: 9718ms, node: n1, source: n2}
  - {partition: in, at: {event: "candidate nominated", after: 1ms}, node: n1, for: 4s, side: [n4]}
  - {crash: machine, at: {event: "new member", after: 2s}, node: n4, back: 0}
expect:
  - {seen: member replaced}
  - {seen: copy complete, node: n4}
