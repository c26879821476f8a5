title: Clients of a node without a replica query, wake and flood a database
story: |
  Three of five nodes have replicas, and clients of n5 reach them through one hop. After the
  database has hibernated, a thousand queries arrive at n5 in the same microsecond. n5 notifies the
  members once, there is one wake, and all queries succeed. None is forwarded twice.
seed: 51
lasts: 24s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s, workers: 2}
workload:
  - {database: myapp/users, node: n1, at: 3s, writes: 1}
  - {database: myapp/users, node: n5, at: 5s, until: 8s, every: 20ms, writes: 0.5}
  - {database: myapp/users, node: n5, at: 18s, queries: 1000, writes: 0.5}
expect:
  - {starts: 6, database: myapp/users}
  - {state: absent, database: myapp/users, node: n5, at: 24s}
  - {state: hibernating, database: myapp/users, node: n1, at: 17s}
  - {seen: database created, database: myapp/users, times: 1}
  - {seen: woken, database: myapp/users, node: n1, after: 17s, times: 1}
  - {seen: wakeup request received, database: myapp/users, node: n1, times: 1}
  - {never: wake intent void, database: myapp/users}
  - {answered: all}
  - {answered: 1150}
  - {slowest: 8s}
