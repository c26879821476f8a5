title: Two of three machines are back after clients have tried in vain (F352)
story: |
  Two machines are away for five minutes, and a client of n1 tries again and again. Each start at n1 gets
  twice the time of the one before. The client has given up when the two are back. n1 calls them all
  the same, so the database wakes and sleeps, and the only place at n1 is free for another one.
seed: 1
lasts: 345s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 2s, max_databases: 1}
workload:
  - {database: myapp/orders, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n1, at: 12s, writes: 1.0}
  - {database: myapp/users, node: n1, at: 30s, until: 300s, every: 5s, writes: 1.0}
  - {database: myapp/orders, node: n1, at: 340s, writes: 1.0}
faults:
  - {crash: machine, node: n2, at: 25s, back: 295s}
  - {crash: machine, node: n3, at: 25s, back: 295s}
expect:
  - {answered: all, database: myapp/orders}
