title: A member is heard, and its veto is under way (P31, F41)
story: |
  All three members were idle, and n1 proposes to sleep. A client comes to n3 while its door closes:
  n3 vetoes, and the network holds that up for two seconds. n3 was heard a moment ago, so n1 and n2,
  a majority with the leader among them, wait for its word, and nobody sleeps.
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
  - {never: falling asleep, at: 12s}
  - {answered: all}
