title: A database falls asleep before its new member learns of it (R44)
story: |
  n1 is cut off just as it is named to replace n4. When it is reachable again, the database
  hibernates, and n1 is still a candidate without a replica. It becomes a member without a wake.
seed: 44
lasts: 90s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 12s, until: 38s, every: 500ms, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: 5s, back: 15s}
  - {crash: machine, node: n5, at: 5s, back: never}
  - {crash: machine, node: n4, at: 26s, back: never}
  - {partition: both, node: n1, at: 39.3055s, for: 10s}
expect:
  - {seen: candidate nominated, at: 40s}
  - {seen: generation begun, node: n1, after: 49s, at: 80s, times: 1}
final_clients: [nobody]
