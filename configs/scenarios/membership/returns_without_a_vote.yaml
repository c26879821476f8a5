title: A machine is back after its voter has left, and no other node has room (R44, P53)
story: |
  n1 has just removed n3's voter when it loses power, so every list still names n3. n3 returns, and
  n4, which was to replace it, dies. The Raft group no longer knows n3, and there is no other node.
  So n3 rejoins with a new replica.
lasts: 90s
nodes: {count: 4, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 85s, every: 500ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: 15.3s}
  - {crash: machine, node: n1, at: {event: VotersRemoved}, back: 3s}
  - {crash: machine, node: n4, at: {event: new member, after: 30ms}, back: never}
expect:
  - {never: member replaced}
  - {seen: copy complete, node: n3, at: 85s, times: 1}
