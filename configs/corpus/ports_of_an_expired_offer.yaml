title: A restarted node reserves one replica's port before it holds another's (F84)
story: |
  Shrunk from seed 6012025 of the profile cluster. A member loses power before storing a creation,
  learns of it from its peers, and starts nothing: its offer has expired, and another database has
  the port. After a second power loss it reserved that port for the first database before holding it
  for the second.
seed: 6012025
lasts: 71s
nodes: {count: 5, replication_factor: 3, hibernation_timeout: 10s, heartbeat: 1s}
workload:
  - {database: a_b/c, at: 48519ms, node: n1, until: 71s, every: 150ms}
  - {database: shop/users, at: 11s, node: n1}
  - {database: a_b/c, at: 11s, node: n1}
  - {database: shop/users, at: 11s, node: n2, until: 71s, every: 15s, queries: 3}
  - {database: shop/orders, at: 11s, node: n3}
faults:
  - {partition: both, at: 34915ms, node: n1, for: 25s, side: [n1, n5]}
  - {partition: both, at: 47182ms, node: n5, side: [n1, n5, n3]}
  - {partition: both, at: 57942ms, node: n3, for: 8s, side: [n5, n2]}
  - {crash: machine, at: 63042ms, node: n3}
  - {hold: both, at: {event: Probed, nth: 7}, node: n1, for: 45s, side: [n4, n3]}
  - {crash: machine, at: {event: PortsReserved, nth: 3, after: 5ms}, node: n3, back: 0}
  - {stop: node, at: 19238ms, node: n4, back: 5s}
  - {partition: both, at: 50611ms, node: n4, for: 45s, side: [n5]}
  - {hold: out, at: 17358ms, node: n4, for: 45s, side: [n3, n5]}
  - {create: key, at: 11472ms, node: n2, key: k0}
