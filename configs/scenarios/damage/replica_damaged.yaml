title: A damaged replica is rebuilt
story: |
  n3's rqlited dies at every start, because one of its files is damaged. n3 gives the replica up:
  the others serve its clients, and it is rebuilt from them. At the next sleep all three replicas
  are equal, and it is sealed.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 1s, every: 100ms, until: 20s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 9s, every: 100ms, until: 20s, writes: 0.5}
faults:
  - {fail: start, at: 4900ms, node: n3, times: 4, cause: crashed}
  - {kill: rqlited, at: 5s, node: n3}
expect:
  - {seen: "replica unusable", node: n3, times: 1}
  - {seen: "copy complete", node: n3, times: 1}
  - {seen: "sleep sealed"}
  - {answered: all}
