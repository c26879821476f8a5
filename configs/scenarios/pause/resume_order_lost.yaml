title: A follower is cut off when its leader resumes
story: |
  The leader repeats its order with each heartbeat, until that follower responds. Then it can take
  the place of the other follower.
lasts: 16s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n1, at: 7s, until: 16s, every: 400ms, writes: 1.0}
faults:
  - {partition: both, node: n1, source: n3, at: 6900ms, for: 1s}
  - {crash: machine, node: n2, at: 13s, back: never}
expect:
  - {seen: paused, node: n1, at: 6s, times: 1}
  - {slowest: 300ms}
  - {answered: all}
