title: A database hibernates in the middle of a replacement, and then the member returns (R44)
story: |
  n1 has just removed the voter of the dead n3 when it loses power, and the candidate n4 runs short
  of disk. The database hibernates, and no client wakes it again. Its record still lists the
  candidate, so it gets a new generation, in which n3 has a vote when it returns.
lasts: 80s
nodes: {count: 4, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 5s, replace_after: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 25s, every: 500ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 6s, back: 60s}
  - {crash: machine, node: n1, at: {event: VotersRemoved}, back: 3s}
  - {fill: reserve, node: n4, at: {event: new member, after: 30ms}, for: 60s}
expect:
  - {never: member replaced}
  - {seen: reconfigured, at: 66s}
final_clients: [nobody]
