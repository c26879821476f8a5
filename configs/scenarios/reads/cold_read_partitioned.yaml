title: A member that was cut off does not declare its sealed copy current (P35)
story: |
  Two databases hibernate. While n3 is cut off, the others wake and write both. A read of current
  data from the first gets no result on n3, which cannot reach the others. A read of the second
  arrives when the network is back but n3 has learnt nothing yet. The others respond that they have
  promised a newer epoch.
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, at: 4s, queries: 20}
  - {database: myapp/books, at: 4s, queries: 20}
  - {database: myapp/users, at: 20s, writes: 1, queries: 10}
  - {database: myapp/books, at: 20s, writes: 1, queries: 10}
  - {database: myapp/users, node: n3, at: 21s, every: 50ms, until: 22s, writes: 0, cold: true}
  - {database: myapp/books, node: n3, at: 24001ms, queries: 5, writes: 0, cold: true}
faults:
  - {partition: both, at: 18s, node: n3, for: 6s}
expect:
  - cold: 0
lasts: 40s
