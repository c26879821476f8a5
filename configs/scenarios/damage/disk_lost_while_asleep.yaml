title: A disk is lost while its unused database hibernates (R44, P69)
story: |
  n3 restarts with an empty disk, and learns from the directory that it is a member. It notifies the
  others, and gets the data without a wake. Otherwise one more lost disk would lose the majority.
seed: 44
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, queries: 9}
faults:
  - {wipe: disk, node: n3, at: 30s}
expect:
  - {seen: generation begun, node: n3, at: 40s, times: 1}
  - {never: woken, at: 70s}
final_clients: [nobody]
