title: The Raft port of one sleeping member of three is taken (F47, P42, P6)
story: |
  While myapp/users hibernates, a foreign process binds n2's Raft port. n1 and n3 wake as a quorum
  and serve. n2 then gets another port under a promised epoch: a majority stores it, and Raft
  updates its configuration. All three hibernate, sealed, and wake on their current ports. No
  acknowledged write is lost.
seed: 32
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 24s, every: 50ms, writes: 0.7}
  - {database: myapp/users, node: n2, at: 45s, until: 47s, every: 50ms, writes: 0.7}
faults:
  - {steal: raft, node: n2, database: myapp/users, at: 15s, for: 2m}
expect:
  - {state: hibernating, database: myapp/users, node: n2, at: 18s}
  - {seen: port replaced, node: n2}
  - {processes: 3, at: 25s}
  - {seen: sleep sealed, after: 27s, at: 44s}
  - {processes: 3, at: 47s}
  - {answered: all}
  - {acknowledged: 100, database: myapp/users}
