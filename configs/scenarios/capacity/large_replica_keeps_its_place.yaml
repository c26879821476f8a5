title: A new replica gets as long as it makes progress (R44)
story: |
  n3 is retired, and the replica on n4 needs twelve minutes before it can join. That is longer than
  every timeout of a repair, but it reports progress, so it is neither restarted nor replaced by n5.
seed: 1
lasts: 830s
nodes: {count: 5, late: [n4, n5], replication_factor: 3, hibernation_timeout: 60s, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 35s, until: 60s, every: 5s, writes: 1}
faults:
  - {start: node, node: n4, at: 36s}
  - {slow: start, node: n4, at: 37s, for: 720s}
  - {crash: machine, node: n3, at: 40s, back: never}
  - {retire: node, node: n1, source: n3, at: 75s}
  - {start: node, node: n5, at: 120s}
expect:
  - {seen: copy begun, times: 1}
  - {seen: copy complete, node: n4}
  - {never: wake failed}
  - {answered: all}
