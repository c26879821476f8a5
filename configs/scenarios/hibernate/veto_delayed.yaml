title: The veto of a live member is delayed (P31)
story: |
  All three members are idle, and n1 proposes a sleep. A query reaches n3 while its gate closes, and
  its veto is delayed for two seconds. n1 and n2 are a majority with the leader, but n3 is live, so
  they wait for its vote and nobody stops.
seed: 68
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: {event: Gate, nth: 2}, writes: 1}
faults:
  - {hold: out, node: n3, at: {event: Gate, nth: 2}, for: 2s}
expect:
  - {seen: sleep vetoed, node: n3, at: 12s}
  - {never: sleep committed, at: 12s}
  - {answered: all}
