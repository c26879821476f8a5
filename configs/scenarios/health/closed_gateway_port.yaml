title: A node that gets no forwarded queries gets no leaders
story: |
  n1 leads three databases when a firewall closes its port for forwarded queries. It gives them up,
  and none is handed back while the port is closed. Its replicas keep running, and its own clients
  are served. Some time after the port has opened, it leads again.
lasts: 80s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s, rebalance_after: 8s, leader: n1}
workload:
  - {database: shop/t0, node: n1, at: 3000ms, every: 1s, until: 70s, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, every: 1s, until: 70s, writes: 1}
  - {database: shop/t2, node: n3, at: 3600ms, every: 1s, until: 70s, writes: 1}
faults:
  - {firewall: gateway, node: n1, at: 6s, for: 34s}
expect:
  - {seen: node unhealthy, node: n1, times: 1}
  - {never: replica restarted}
  - {never: handover begun, after: 12s, at: 50s}
  - {answered: all, after: 14s, within: 300ms}
  - {spread: 0}
