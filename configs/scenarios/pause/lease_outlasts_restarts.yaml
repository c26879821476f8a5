title: Both followers restart while their leader, which is cut off, has a lease (P80)
story: |
  Their new processes know no leader, so they check none. They still wait for the end of their
  promises.
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 9s, every: 20ms, writes: 0.0}
  - {database: shop/orders, node: n2, at: 7500ms, writes: 1.0}
faults:
  - {partition: both, node: n1, at: 7s, for: 4s}
  - {kill: rqlited, node: n2, at: 7s}
  - {kill: rqlited, node: n3, at: 7s}
expect:
  - {seen: election started, after: 7s, at: 8s}
  - {acknowledged: 2}
