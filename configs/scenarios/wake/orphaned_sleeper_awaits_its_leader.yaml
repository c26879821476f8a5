title: A member that has slept alone waits for its leader's next retry
story: |
  n2 stops for a sleep, and is cut off while the others wake again. It starts 22 seconds later, when
  it has found no record of that sleep. The leader has run all the time, and by now tries to reach it
  only every ten seconds. That is longer than the deadline of a wake, but the start has not failed.
seed: 3
lasts: 26s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s, leader: n1}
workload:
  - {database: shop/users, node: n1, at: 4s}
  - {database: shop/users, node: n1, at: 7s, every: 200ms, until: 26s}
faults:
  - {partition: both, node: n2, at: {event: sleep committed}, for: 2s}
expect:
  - {state: hibernating, database: shop/users, node: n2}
  - {state: active, database: shop/users, node: n1}
