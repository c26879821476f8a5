title: The coordinator dies just as it publishes a creation
story: |
  n1 coordinates a creation for a client of n3, and loses power as it publishes the record. The name
  is neither lost nor duplicated: the other members serve the database, and the client gets its
  response. n1 returns much later and takes part.
seed: 13
lasts: 40s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n3, at: 4s, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 22s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: {event: database created}, back: 20s}
expect:
  - {acknowledged: 10, database: myapp/users}
  - {answered: all}
  - {never: conflict}
  - {seen: cluster manager started, node: n1, times: 2}
