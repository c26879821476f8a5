title: A sleeping database needs a copy that seemed to be damaged (F347)
story: |
  n1 is gone for good. At the next wake n2's rqlited dies at five starts, so n2 holds its copy for
  damaged, and asks for a new one. But n3 cannot lead alone. A client waits at n2, so n2 hears again
  and again that the database sleeps. It stays up all the same, tries its copy once more, and the two
  are a quorum. Seed 95283900 of the family members found this.
seed: 1
lasts: 30s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n2, at: 12s, every: 1s, until: 28s}
faults:
  - {crash: machine, at: 8s, node: n1, back: never}
  - {retire: node, at: 9s, node: n3, source: n1}
  - {fail: start, at: 11s, node: n2, times: 5, cause: crashed}
expect:
  - {seen: copy of no use, node: n2, times: 1}
  - {seen: woken, node: n2, after: 12s, at: 25s}
  - {never: copy begun}
