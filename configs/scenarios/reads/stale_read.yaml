title: Stale reads are served without waking the database (P34)
story: |
  A database of three replicas hibernates, sealed. Clients of two members keep reading with a
  maximum age of one minute, and get results from the local sealed copy in milliseconds. Two other
  clients accept only one second, and no staleness. The copy is too old for them, so the database
  wakes. It hibernates again, and the new copy is read.
seed: 811
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 6s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n2, at: 14s, until: 18s, every: 20ms, writes: 0, max_stale: 1m}
  - {database: myapp/users, node: n3, at: 14s, until: 18s, every: 70ms, writes: 0, max_stale: 1m}
  - {database: myapp/users, node: n3, at: 19s, writes: 0, max_stale: 1s}
  - {database: myapp/users, node: n1, at: 20s, until: 21s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n1, at: 30s, until: 34s, every: 30ms, writes: 0, max_stale: 1m}
expect:
  - {state: hibernating, database: myapp/users, node: n2, at: 18900ms}
  - {seen: sleep sealed, times: 2}
  - {seen: woken, node: n2, after: 14s, times: 1}
  - {never: woken, after: 22s}
  - {answered: all}
  - {stale: 300, within: 20ms}
