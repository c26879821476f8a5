title: Reads of a waking database end before any member can acknowledge a write (P35)
story: |
  n3 takes long to restore its snapshot. n1 and n2 finish early, form a quorum, and acknowledge a
  write. n1's messages are delayed, and n2, whose disk is slow, notices only much later that its
  rqlited is ready. So two nodes still consider their starts in progress. But n2 checks its process
  before it responds, and n3's sealed copy is no longer read.
seed: 2
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 4s, queries: 5, writes: 1}
  - {database: myapp/users, node: n1, at: 15s, writes: 1}
  - {database: myapp/users, node: n3, at: 15s, every: 10ms, until: 18s, writes: 0, cold: true}
faults:
  - {slow: start, node: n1, at: 14s, for: 500ms}
  - {slow: start, node: n2, at: 14s, for: 900ms}
  - {slow: disk, node: n2, at: 15200ms, for: 1500ms, factor: 100}
  - {hold: out, node: n1, at: 15200ms, for: 2s}
  - {slow: start, node: n3, at: 14s, for: 4s}
expect:
  - {cold: 50}
  - {answered: all}
lasts: 25s
