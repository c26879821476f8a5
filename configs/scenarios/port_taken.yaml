title: A sleeping database's ports are taken by a foreign process (F47)
story: |
  A foreign process takes the HTTP port of myapp/users at one wake, and its Raft port at a later
  one. Each time another port is found. The new Raft port is recorded under a promised epoch, and
  passed to the only voter in a peers.json. No acknowledged write is lost.
seed: 12
lasts: 40s
nodes: {hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 50ms, writes: 1}
  - {database: myapp/users, at: 10s, until: 11s, every: 50ms, writes: 0.5}
  - {database: myapp/users, at: 20s, until: 21s, every: 50ms, writes: 0.5}
  - {database: myapp/users, at: 30s, until: 31s, every: 50ms, writes: 0.5}
faults:
  - {steal: http, database: myapp/users, at: 9s, for: 1m}
  - {steal: raft, database: myapp/users, at: 19s, for: 1m}
expect:
  - {seen: rqlited failed, database: myapp/users, times: 2}
  - {seen: port replaced, database: myapp/users, times: 1}
  - {answered: all}
  - {acknowledged: 40}
  - {slowest: 8s}
  - {state: hibernating, database: myapp/users, at: 40s}
