title: A disk is lost while the database sleeps, and nobody asks for it (R44, P54, F70)
story: |
  n3 comes back with an empty disk. The directory says that it is a member, but it has nothing. So it
  has the database woken, makes its copy anew, and all sleep again. Otherwise one more lost disk
  would be enough to lose the majority.
seed: 44
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 10s}
workload:
  - {database: myapp/users, node: n2, at: 4s, queries: 9}
faults:
  - {wipe: disk, node: n3, at: 30s}
expect:
  - {seen: copy complete, node: n3, at: 60s, times: 1}
  - {seen: sleep sealed, after: 40s, times: 1}
final_clients: [nobody]
