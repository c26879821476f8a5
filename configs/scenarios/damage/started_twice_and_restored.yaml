title: A node is started a second time, and neither process takes part in a restore (P12, P63)
story: |
  The second process of n3 has learned the promises of the first, so both consider their stores
  intact. Then all that they send is delayed. n3 makes no offer for the next generation, and stays
  a member. Both processes learn of that generation, and only one of them may bootstrap it.
  The first client wakes the first process, and the second client all other members.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, hibernation_timeout: 60s, leader: n1}
workload:
  - {database: shop/orders, node: n1, at: 4s, every: 200ms, until: 6s}
  - {database: shop/orders, node: n3, at: {event: generation begun, after: 100ms}}
  - {database: shop/orders, node: n1, at: {event: reconfigured, after: 1s}}
faults:
  - {duplicate: node, node: n3, at: 10s}
  - {hold: in, side: [n1, n2], node: n1, at: {event: member absent}, for: 5s}
  - {restore: earlier, times: 2, database: shop/orders, node: n1, at: {event: member absent, after: 10ms}}
expect:
  - {seen: generation begun, node: n3}
