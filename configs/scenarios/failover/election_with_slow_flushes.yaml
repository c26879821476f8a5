title: Wakes and creations succeed on disks that take 100 ms to flush
story: |
  Three idle machines wake three databases and create three more, one at a time. A campaign needs
  eight flushes in a row, so it lasts longer than a pre-vote. Its supporters have to wait for it,
  because a campaign of their own would end it. Every write should succeed, with at most 1.5
  campaigns for each database on average.
seed: 2
lasts: 50s
nodes: {count: 3, replication_factor: 3, flush: 100ms, asleep: 3, hibernation_timeout: 60s}
workload:
  - {database: old/d0, at: 5s, writes: 1, node: n1}
  - {database: old/d1, at: 10s, writes: 1, node: n2}
  - {database: old/d2, at: 15s, writes: 1, node: n3}
  - {database: new/d0, at: 20s, writes: 1, node: n1}
  - {database: new/d1, at: 25s, writes: 1, node: n2}
  - {database: new/d2, at: 30s, writes: 1, node: n3}
expect:
  - {answered: all, database: old/d, among: 3}
  - {answered: all, database: new/d, among: 3}
  - {seen: election started, at_most: 9}
  - {never: wake failed}
