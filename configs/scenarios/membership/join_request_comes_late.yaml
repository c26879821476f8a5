title: A join request arrives after the member has caught up
story: |
  n3 has lost its replica, and sends a join request to both other members. The leader n1 admits it.
  The request to n2 is delayed for four seconds, and by then n2 leads. It sees that n3 has joined
  since, and leaves its vote and its replica alone. After a longer delay the link would count as
  broken, and n2 would not lead (P82).
seed: 4
lasts: 40s
nodes: {count: 3, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n2, at: 3s, every: 100ms, until: 35s, writes: 0.5}
faults:
  - {wipe: databases, node: n3, at: 8s, back: 1s}
  - {hold: out, node: n3, source: n2, at: {event: rqlited failed}, for: 4s}
  - {kill: rqlited, node: n1, at: 12s}
expect:
  - {seen: election started, node: n2, after: 12s, at: 13s}
  - {seen: copy complete, node: n3, at: 12s}
  - {never: join superseded}
