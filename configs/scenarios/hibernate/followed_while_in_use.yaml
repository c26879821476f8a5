title: A member learns of a missed sleep while a query is in flight (P33, P30)
story: |
  The leader n1 begins a long read, and is then cut off. The other members elect a leader, and
  hibernate the database without n1. When n1 learns of that, its read is still in flight. It closes
  its gates, and stops only once they have drained, or not at all.
seed: 3
lasts: 50s
nodes: {count: 3, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 7s}
workload:
  - {database: shop/orders, at: 4s, node: n1, writes: 1.0}
  - {database: shop/orders, at: 5s, node: n1, writes: 0.0, takes: 28s}
faults:
  - {partition: both, node: n1, at: 6s, for: 12s}
expect:
  - {seen: hibernated, at: 18s}
  - {seen: sleep not followed, node: n1}
  - {answered: all}
