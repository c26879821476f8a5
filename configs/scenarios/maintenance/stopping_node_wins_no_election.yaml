title: A database that wakes during a stop gets its leader elsewhere (R68)
story: |
  A client of n1 wakes a database just after n1 has got SIGTERM. n1 would be the first to campaign,
  but it leaves that to the members that stay.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s, leader: n1}
workload:
  - {database: shop/t0, node: n1, at: 3s, writes: 1}
  - {database: shop/t0, node: n1, at: 15100ms, writes: 1}
faults:
  - {stop: node, node: n1, at: 15s, back: 5s}
expect:
  - {never: election started, node: n1, after: 15s, at: 20s}
  - {answered: all}
