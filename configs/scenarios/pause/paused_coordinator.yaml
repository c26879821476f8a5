title: The coordinator of a sleep is paused for a minute, and its commit arrives late
story: |
  n1 is paused just before it sends the commit, while its rqlited keeps running. The others elect
  a new leader, time out, reopen their gates and fence the epoch. The database is busy again when n1
  resumes a minute later, and sends the old commit. Nobody stops, and no write is lost.
lasts: 110s
nodes: {count: 3, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 20s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 40s, until: 108s, every: 200ms, writes: 0.5}
faults:
  - {pause: node, node: n1, at: {event: Snapshot}, for: 60s}
expect:
  - {seen: sleep committed, node: n1, times: 1}
  - {seen: commit ignored, node: n2, times: 1, after: 80s}
  - {seen: commit ignored, node: n3, times: 1, after: 80s}
  - {never: sleep committed, node: n2}
  - {never: sleep committed, node: n3}
  - {acknowledged: 100, database: myapp/users}
