title: Who is silent stays a member until another one can join (P53, F63)
story: |
  n3 has no power for a while. The others have just named n4, which waits for its place, when n1 dies.
  Only n2 and n3 have the data now, and n3 is back. It is still a member, so both serve. n4 gets the
  place of n1, which sets its copy aside when it comes back.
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
  - {crash: machine, node: n1, at: {event: newcomer named}, back: 60s}
expect:
  - {seen: replaced here, node: n1, after: 80s, times: 1}
  - {seen: copy complete, node: n4, at: 60s}
  - {acknowledged: 250, database: myapp/users}
  - answered: all
