title: Queries arrive at every stage of falling asleep
story: |
  A slow statement is still in flight when the counters show the database as idle. More queries
  arrive while the gate closes, during the WAL checkpoint, and right after SIGTERM. All succeed, no
  acknowledged write is lost, and the database ends up hibernating.
seed: 3
lasts: 30s
nodes: {hibernation_timeout: 1s}
workload:
  - {database: myapp/users, at: 1s, writes: 1}
  - {database: myapp/users, at: 2200ms, until: 2900ms, every: 7ms, writes: 0.5}
  - {database: myapp/users, at: 4s, writes: 0, takes: 2500ms}
  - {database: myapp/users, at: 6550ms, until: 8950ms, every: 1150ms, writes: 1}
  - {database: myapp/users, at: 10021ms, until: 14s, every: 1037ms, writes: 1}
  - {database: myapp/users, at: 15s, until: 19s, every: 1053ms, writes: 1}
expect:
  - {answered: all, database: myapp/users}
  - {acknowledged: 40, database: myapp/users}
  - {seen: hibernated, database: myapp/users}
  - {state: hibernating, database: myapp/users, at: 30s}
  - {processes: 0, at: 30s}
  - {slowest: 8s}
