title: A wake needs a replica that has not caught up
story: |
  n3 rejoins, and is killed once it is a voter. The others hibernate, and n1 dies. Then clients
  query n3, which resumes catching up. Its disk is slow, so that takes seconds. Meanwhile it learns
  that the database is still recorded as hibernating, and does not give up.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 12s, every: 500ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 45s, until: 60s, every: 500ms, writes: 0.8}
faults:
  - {wipe: disk, node: n3, at: 9s, back: 1s}
  - {kill: node, node: n3, at: {event: copy begun, after: 60ms}, back: 28s}
  - {crash: machine, node: n1, at: 36s, back: never}
  - {slow: disk, node: n3, at: 44s, factor: 100, for: 20s}
expect:
  - {seen: copy resumed, node: n3, times: 1}
  - {seen: copy complete, node: n3, after: 45s, at: 55s}
  - {answered: all}
