title: A member without a vote campaigns, and does not depose the leader that repairs it (P81)
story: |
  n2 has just removed the voter of n1 when it loses power, and the candidate dies. n1 returns and
  campaigns with the support of n3, which only raises its own term. The next leader ignores that
  term. The database never hibernates, so no idle check shows that leader its voters.
seed: 3
lasts: 90s
nodes: {count: 4, replication_factor: 3, leader: n2, health_interval: 1s, hibernation_timeout: 0, replace_after: 5s}
workload:
  - {database: myapp/users, node: n3, at: 4s, until: 85s, every: 2s, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: 6s, back: 10s}
  - {crash: machine, node: n2, at: {event: VotersRemoved}, back: 8s}
  - {crash: machine, node: n4, at: {event: new member, after: 30ms}, back: never}
expect:
  - {seen: election started, node: n1, after: 16s}
  - {never: leader steps down}
  - {seen: copy complete, node: n1, at: 85s}
