title: Three nodes are upgraded one by one, and one is rolled back on the way (P75)
story: |
  n2 goes back to the old release, so the first try to finalize is rejected. The second is made while
  n3 is down, and is rejected too. After the third, the old release refuses n2's data directory.
seed: 1
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, release: old}
workload:
  - {database: myapp/users, node: n1, at: 7s, until: 48s, every: 500ms, writes: 1}
  - {database: myapp/mixed, node: n1, at: 9s}
faults:
  - {install: new, node: n1, at: 4s}
  - {install: new, node: n2, at: 10s}
  - {install: new, node: n3, at: 13s}
  - {install: old, node: n2, at: 16s}
  - {finalize: upgrade, node: n1, at: 19s}
  - {install: new, node: n2, at: 20s}
  - {stop: node, node: n3, at: 22s, back: 7s}
  - {finalize: upgrade, node: n1, at: 28s}
  - {finalize: upgrade, node: n1, at: 35s}
  - {install: old, node: n2, at: 38s}
  - {install: new, node: n2, at: 42s}
expect:
  - {never: protocol version prepared, at: 35s}
  - {seen: protocol version activated, node: n3, after: 35s, at: 36s}
  - {state: down, database: myapp/users, node: n2, at: 41s}
  - {answered: all, database: myapp/mixed}
  - {acknowledged: 70, database: myapp/users}
