title: A member of a paused database is decommissioned
story: |
  The change of members resumes the database, which is paused again with its new member.
lasts: 25s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 6s, until: 20s, every: 300ms, writes: 0.0}
faults:
  - {decommission: node, node: n3, at: 7s}
expect:
  - {paused: 1, node: n1, at: 5900ms}
  - {seen: instance started, node: n4, after: 7s}
  - {processes: 0, node: n3, at: 24s}
  - {answered: all}
