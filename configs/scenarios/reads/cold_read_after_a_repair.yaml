title: A database that was repaired in its sleep is read without a wake (P34)
story: |
  The machine of n3 is lost, and n4 takes its place. The old members keep their files, and n4 builds
  one at its first read. n1 loses power just after it has kept its file, before the new seal is
  stored beside it. It does not read that file, but builds another.
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s, replace_after: 4s, late: [n4]}
workload:
  - {database: myapp/users, at: 4s, queries: 20, writes: 1}
  - {database: myapp/users, node: n1, at: 30s, writes: 0, cold: true}
  - {database: myapp/users, node: n2, at: 30s, writes: 0, cold: true}
  - {database: myapp/users, node: n4, at: 30s, writes: 0, cold: true}
faults:
  - {start: node, node: n4, at: 9s}
  - {crash: machine, node: n3, at: 12s, back: never}
  - {crash: machine, node: n1, at: {event: BeginGeneration, after: 5ms}, back: 1s}
expect:
  - {seen: reconfigured, at: 25s}
  - {cold: 3}
  - {never: woken, after: 5s, at: 32s}
  - {answered: all}
lasts: 33s
