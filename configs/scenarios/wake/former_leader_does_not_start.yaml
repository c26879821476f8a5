title: The former leader's rqlited does not restart, and queries find the new leader
story: |
  The rqlited of n1 dies while it leads, and its next starts hang. The other gateways remember n1 as
  the leader and try it first. Their queries do not wait at its closed gate, so the new leader
  serves them as soon as it is elected.
seed: 4
lasts: 14s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/users, node: n2, at: 5s, until: 9s, every: 200ms, writes: 0.7}
  - {database: myapp/users, node: n3, at: 5s, until: 9s, every: 200ms, writes: 0.7}
faults:
  - {hang: start, node: n1, at: 6s, times: 3}
  - {kill: rqlited, node: n1, at: 6100ms}
expect:
  - {answered: all}
  - {slowest: 1s}
