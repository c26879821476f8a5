title: The response to an earlier port reservation is repeated during a new one (F84)
story: |
  Shrunk from seed 4004966 of the profile cluster. A waking member reserves ports, and first
  receives a duplicate of the response from its previous wake. It used to start on those ports,
  which it had released and another database might own.
seed: 4004966
lasts: 26625ms
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 1s}
workload:
  - {database: shop/orders, at: 11841ms, node: n3, until: 71s, every: 7s}
faults:
  - {repeat: PortsReserved, at: {event: ReservePorts, nth: 3}, node: n5}
