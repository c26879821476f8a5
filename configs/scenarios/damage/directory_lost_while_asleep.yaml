title: The data directory of an unused, hibernating database is lost
story: |
  n3 restarts with its store intact, so it knows that it is a member, but its data is missing. Its
  scan of the disk detects that, so it notifies the others, and gets the data without a wake.
  Otherwise two replicas would be counted as three for months.
seed: 300
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n2, at: 4s, queries: 9}
faults:
  - {wipe: databases, node: n3, at: 30s}
expect:
  - {seen: generation begun, node: n3, at: 45s, times: 1}
  - {never: woken, at: 70s}
final_clients: [nobody]
