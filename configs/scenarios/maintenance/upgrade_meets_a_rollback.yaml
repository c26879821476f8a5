title: A node is rolled back just as the upgrade is finalized (P75)
story: |
  n3's last heartbeat has announced the new release, so n1 begins. But n3 comes back with the old one.
  It stays a member, and nobody uses the new version until it is upgraded again.
seed: 1
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, release: old}
workload:
  - {database: myapp/users, node: n3, at: 16s}
faults:
  - {install: new, node: n1, at: 4s}
  - {install: new, node: n2, at: 6s}
  - {install: new, node: n3, at: 8s}
  - {install: old, node: n3, at: 12s}
  - {finalize: upgrade, node: n1, at: 12100ms}
  - {install: new, node: n3, at: 20s}
expect:
  - {seen: protocol version prepared, node: n2, at: 13s}
  - {never: protocol version activated, at: 20s}
  - {answered: all, database: myapp/users}
  - {seen: protocol version activated, node: n3, after: 20s, at: 24s}
