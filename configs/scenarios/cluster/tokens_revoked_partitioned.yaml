title: A node that has missed a revocation of tokens revokes those that were issued since (P24, R90)
story: |
  The database hibernates throughout. While n3 is cut off, its own revocation fails and that of n1
  succeeds. n3 revokes again as soon as the network heals, before anti-entropy has told it of the
  first. It has to read the generation from a majority, or it would write the same one.
seed: 75
lasts: 50s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 12s}
faults:
  - {partition: both, side: [n3], node: n3, at: 22s, for: 9s}
  - {revoke: tokens, database: myapp/users, node: n3, at: 23s}
  - {revoke: tokens, database: myapp/users, node: n1, at: 24s}
  - {revoke: tokens, database: myapp/users, node: n3, at: 31001ms}
expect:
  - {state: hibernating, database: myapp/users, at: 21s}
  - {state: hibernating, database: myapp/users, at: 32s}
  - {seen: tokens revoked, node: n1, times: 1}
  - {seen: tokens revoked, node: n3, times: 1}
