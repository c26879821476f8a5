title: A member that was cut off does not call its copy current (P35)
story: |
  Two databases sleep, and n3 is cut off. The others wake and write them. The copies of n3 lack
  that. A client there asks for the newest rows of the first one: n3 cannot ask the others, and gives
  no answer. A client asks for those of the second one when n3 hears the others again, and has learnt
  nothing yet. They say that they have promised a newer epoch.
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
  - stale: 0
lasts: 40s
