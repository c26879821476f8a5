title: One of three members is down, and the other two hibernate without it
story: |
  n3 loses power. The other two keep serving, and hibernate when idle, without a seal because not
  all could vote. The next query wakes them with every acknowledged write. When n3 returns, it
  follows.
seed: 16
lasts: 100s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n2, at: 50s, until: 52s, every: 50ms, writes: 0.7}
faults:
  - {crash: machine, node: n3, at: 8s, back: 80s}
expect:
  - {state: hibernating, database: myapp/users, node: n1, at: 48s}
  - {state: hibernating, database: myapp/users, node: n2, at: 48s}
  - {processes: 0, at: 48s}
  - {state: active, database: myapp/users, node: n2, at: 52s}
  - {acknowledged: 60, database: myapp/users}
  - {state: down, database: myapp/users, node: n3, at: 48s}
  - {seen: database created, times: 1}
