title: A second replica is lost while a candidate waits to join (P53, P54)
story: |
  n4 waits to replace n3 when n1 loses its disk, and n3 returns just then. It is still a member, so
  it and n2 can agree on an epoch and rebuild n1. n4 is not needed.
seed: 44
lasts: 120s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
  leader: n1
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 20s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 35s, until: 80s, every: 1s, writes: 1}
faults:
  - {crash: machine, node: n3, at: 8s, back: 15s}
  - {wipe: disk, node: n1, at: {event: candidate nominated}}
expect:
  - {acknowledged: 250, database: myapp/users}
  - answered: all
