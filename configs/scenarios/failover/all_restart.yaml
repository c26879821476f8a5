title: All machines lose power at once
story: |
  Five nodes have one hibernating and one busy database. All lose power and are back within two
  seconds, all syncing. The busy database is awake again and the other still hibernates. No
  acknowledged write is lost, and no node bootstraps anything.
seed: 18
lasts: 45s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 8s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 50ms, writes: 1}
  - {database: shop/stock, node: n2, at: 5s, until: 35s, every: 100ms, writes: 0.7}
  - {database: myapp/users, node: n4, at: 36s, until: 37s, every: 100ms, writes: 0.5}
faults:
  - {crash: machine, node: all, at: 22s, back: 2s}
expect:
  - {seen: database created, times: 2}
  - {seen: cluster manager started, times: 10}
  - {state: hibernating, database: myapp/users, at: 21s}
  - {processes: 3, database: shop/stock, at: 33s}
  - {acknowledged: 150}
