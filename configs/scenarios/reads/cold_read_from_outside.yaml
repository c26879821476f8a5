title: A node without a replica forwards reads, and nothing wakes (P34)
story: |
  Three of five nodes have replicas of a sealed database. n5 forwards its clients' reads to a
  member's sealed copy. When that member loses power, the next one serves them after the connect
  timeout. Then a client needs the awake database, which wakes.
seed: 815
lasts: 40s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n5, at: 15s, until: 17s, every: 20ms, writes: 0, cold: true}
  - {database: myapp/users, node: n5, at: 18100ms, until: 22s, every: 50ms, writes: 0, cold: true}
  - {database: myapp/users, node: n5, at: 25s, writes: 0}
faults:
  - {crash: machine, node: n2, at: 18s, back: 5s}
expect:
  - {seen: sleep sealed, after: 5s}
  - {state: absent, database: myapp/users, node: n5, at: 24s}
  - {never: woken, after: 6s, at: 24900ms}
  - {never: wakeup request received, at: 24900ms}
  - {seen: woken, after: 25s}
  - {answered: all}
  - {cold: 170}
