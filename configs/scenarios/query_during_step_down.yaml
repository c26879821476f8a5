title: A client asks a member that has just stopped its rqlited to give up the lead (R38, R68)
story: |
  n1 is taken out of service while it leads. It stops its rqlited, to start it again as a follower.
  A client that comes in this moment waits for that start.
seed: 1
lasts: 12s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
  - {database: shop/orders, at: {event: VotersRemoved, after: 2ms}, node: n1, queries: 3, strong: true}
  - {database: shop/orders, at: {event: "lead given up"}, node: n1}
faults:
  - {decommission: node, at: 6180ms, node: n1, source: n1}
  - {pause: node, at: {event: "lead given up", after: 2ms}, node: n1}
expect:
  - {seen: lead given up, node: n1}
  - {answered: all}
