title: A new member joins when another one has its place already (P52, F71)
story: |
  n3 dies for ever. n5 is ordered to join in its place, and its whole machine stands still just then.
  n4 takes the place. When the machine of n5 goes on, its rqlited joins before its node has read the
  news. The leader removes this voter, which no list names, and which would never answer again.
seed: 52
lasts: 90s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s, replace_after: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 70s, every: 500ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: never}
  - {pause: rqlited, node: n5, at: {event: copy begun}, for: 40s}
  - {pause: node, node: n5, at: {event: copy begun}, for: 42s}
expect:
  - {seen: copy complete, node: n4}
