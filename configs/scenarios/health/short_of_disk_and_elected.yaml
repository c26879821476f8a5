title: Raft's timer elects a node that is short of disk, and it loses the lead again (P78)
story: |
  n2 is below its reserve when the leader n1 is cut off. No query waits, so Raft's own timer holds
  the election, and n2 wins. n3 takes over from it at once.
seed: 5
lasts: 25s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n2, at: 12s, writes: 1}
  - {database: myapp/users, node: n2, at: 18s, until: 20s, every: 200ms, writes: 1}
faults:
  - {fill: reserve, node: n2, at: 5s, for: 17s}
  - {partition: both, node: n1, at: 7s, for: 8s}
expect:
  - {seen: election started, node: n3, after: 7s, at: 10s, times: 1}
  - {answered: all}
