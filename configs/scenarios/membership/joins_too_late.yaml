title: A candidate joins after another has taken the place (P52)
story: |
  n3 dies. n5 is ordered to join in its place, but its whole machine is paused, so n4 replaces n3.
  When n5 resumes, its rqlited joins before its node has read the update. The leader removes this
  voter, which is on no list and would never respond again.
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
