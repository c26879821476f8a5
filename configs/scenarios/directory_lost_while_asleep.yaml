title: The data directory of an unused, hibernating database is lost (F300)
story: |
  n3 restarts with its store intact, so it knows that it is a member, but its data is missing. Its
  scan of the disk detects that, so it wakes the database and is rebuilt. Otherwise two replicas
  would be counted as three for months.
seed: 300
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, queries: 9}
faults:
  - {wipe: databases, node: n3, at: 30s}
expect:
  - {seen: copy complete, node: n3, at: 45s, times: 1}
  - {seen: sleep sealed, after: 31s, times: 1}
final_clients: [nobody]
