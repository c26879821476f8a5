title: A follower that cannot reach the leader has its queries relayed
story: |
  n3 leads, and only the link between n3 and n1 is cut. n1 has the lowest peer id, but cannot stand
  in, since its rqlited has no leader. n2 relays its queries to n3, until the link counts as
  broken, and n3 gives up the lead (P82).
seed: 1
lasts: 35s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n3}
workload:
  - {database: myapp/users, node: n3, at: 3s, until: 20s, every: 200ms, writes: 1}
  - {database: myapp/users, node: n1, at: 7s, until: 20s, every: 200ms, writes: 0.7}
faults:
  - {partition: both, node: n1, source: n3, at: 6s, for: 24s}
expect:
  - {never: election started, after: 6s, at: 12s}
  - {seen: election started, after: 12s, at: 16s}
  - {answered: all}
  - {slowest: 3s}
