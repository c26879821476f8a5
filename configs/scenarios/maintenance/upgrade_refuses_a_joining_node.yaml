title: A new node whose release is too new or too old stops, and is never counted (P75)
story: |
  n4 first has a release that no longer speaks the cluster's version. After the upgrade it has the
  old release, which does not speak the new version. It joins with the third one.
seed: 1
lasts: 30s
nodes: {count: 4, late: [n4], replication_factor: 3, health_interval: 1s, release: old}
workload:
  - {database: myapp/users, node: n4, at: 26s}
faults:
  - {install: later, node: n4, at: 3s}
  - {install: new, node: n1, at: 6s}
  - {install: new, node: n2, at: 8s}
  - {install: new, node: n3, at: 10s}
  - {finalize: upgrade, node: n2, at: 14s}
  - {install: old, node: n4, at: 16s}
  - {install: later, node: n4, at: 22s}
expect:
  - {seen: version refused, node: n4, after: 3s, at: 6s}
  - {seen: protocol version activated, node: n1, at: 15s}
  - {seen: version refused, node: n4, after: 16s, at: 19s}
  - {never: node joined, after: 3s, at: 22s}
  - {answered: all, database: myapp/users}
