title: The member whose copy seemed to be damaged misses a wake (F348)
story: |
  n2 holds its copy for damaged, and the database falls asleep before n2 has a new one. n1 dies for
  ever. A client of n3 wakes the database, but n2 does not get the intent. When n3 has no quorum, it
  asks the others. n2 answers that it has no copy, and that it sleeps. n3 calls it all the same, n2
  tries its copy once more, and the client gets its answer.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 8433ms}
  - {database: myapp/users, node: n3, at: 25s}
faults:
  - {fail: start, at: 7s, node: n2, times: 5, cause: crashed}
  - {partition: out, node: n2, at: 14s, for: 8s}
  - {crash: machine, at: 21s, node: n1, back: never}
  - {retire: node, at: 23s, node: n3, source: n1}
  - {partition: in, node: n2, at: 24900ms, for: 200ms}
expect:
  - {seen: copy of no use, node: n2, times: 1}
  - {seen: others called, node: n3, after: 25s}
  - {answered: all}
