title: Two of three machines return after the clients have given up
story: |
  Two machines are down for five minutes while a client of n1 keeps retrying, and each start on n1
  gets twice the timeout of the last. The client has given up when the two return. n1 wakes them
  anyway, so the database can hibernate and free the only slot on n1 for another one.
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
