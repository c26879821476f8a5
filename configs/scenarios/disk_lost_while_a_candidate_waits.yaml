title: A second copy is lost while a newcomer waits for its place (P53, P54)
story: |
  n4 waits to take the place of n3 when n1 loses its disk. n3 comes back just then. It is still a
  member, so it and n2 can agree on an epoch, and make the copy of n1 anew. n4 is not needed.
seed: 44
lasts: 120s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 20s, every: 50ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 35s, until: 80s, every: 1s, writes: 1}
faults:
  - {crash: machine, node: n3, at: 8s, back: 15s}
  - {wipe: disk, node: n1, at: {event: newcomer named}}
expect:
  - {acknowledged: 250, database: myapp/users}
  - answered: all
