title: The response to the last probe before a vote arrives twice
story: |
  Shrunk from seed 3409047. The member has voted on the first response, and ignores the second.
seed: 5409047
lasts: 46593750us
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1s, replace_after: 5s}
workload:
  - {database: shop/orders, at: 24501ms, node: n4, until: 71s, every: 15s}
faults:
  - {repeat: Probed, at: {event: GateAck, nth: 4, after: 1ms}, node: n1}
