title: A member is needed for the quorum before it has caught up
story: |
  n3 has lost its disk and rejoins. It is already a voter when its node is killed and n1 dies. n2
  cannot lead alone, so nobody could admit n3 again. But n3 has its own log: it resumes with its
  partial replica, and the two are a quorum.
seed: 3
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 60s, every: 500ms, writes: 0.8}
faults:
  - {wipe: disk, node: n3, at: 9s, back: 1s}
  - {kill: node, node: n3, at: {event: ProcessReady, nth: 2}, back: 1s}
  - {crash: machine, node: n1, at: {event: member readmitted, after: 100ms}, back: never}
expect:
  - {seen: copy complete, node: n3, at: 40s}
  - {seen: copy complete, node: n4, at: 60s}
  - {seen: copy resumed, node: n3}
