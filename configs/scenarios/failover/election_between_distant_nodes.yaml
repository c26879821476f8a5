title: Wakes and creations succeed between distant nodes
story: |
  A round trip between the nodes takes 80 ms on average, and 1 % of their messages are lost. Every
  write should succeed, with at most 1.5 campaigns for each database on average.
lasts: 50s
nodes: {count: 3, replication_factor: 3, asleep: 3, hibernation_timeout: 60s}
workload:
  - {database: old/d0, at: 5s, writes: 1, node: n1}
  - {database: old/d1, at: 10s, writes: 1, node: n2}
  - {database: old/d2, at: 15s, writes: 1, node: n3}
  - {database: new/d0, at: 20s, writes: 1, node: n1}
  - {database: new/d1, at: 25s, writes: 1, node: n2}
  - {database: new/d2, at: 30s, writes: 1, node: n3}
faults:
  - {disturb: network, at: 4s, for: 40s, loss: 0.01, slowest: 80ms}
expect:
  - {answered: all, database: old/d, among: 3}
  - {answered: all, database: new/d, among: 3}
  - {seen: election started, at_most: 9}
  - {never: wake failed}
