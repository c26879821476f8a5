title: A candidate is no longer needed, and its database hibernates after a second (R44)
story: |
  Before removing n5 from the list, the leader waited for offers that it had not requested. The
  database always hibernated first, and n5 kept waking it.
seed: 92004928
lasts: 24s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, late: [n5], hibernation_timeout: 1s, replace_after: 2s, leader: n1}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 16437ms, node: n4}
  - {database: shop/orders, at: 16186ms, node: n2}
  - {database: shop/orders, at: 7498ms, node: n1, queries: 3}
  - {database: shop/orders, at: 7s, node: n1, until: 17s, every: 400ms}
faults:
  - {crash: machine, at: 7693ms, node: n2, back: never}
  - {start: node, at: 9566ms, node: n5}
  - {crash: machine, at: {event: "candidate nominated"}, node: n1, back: 3s}
  - {partition: both, at: 13010ms, node: n4, source: n1}
