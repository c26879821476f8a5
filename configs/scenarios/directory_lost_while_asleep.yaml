title: The directory of a sleeping database is lost, and nobody asks for it (F300)
story: |
  n3 comes back with its store, so it knows that it is a member, and that the database sleeps. But
  the data is gone. Its look at the disk shows that, so it has the database woken, and gets a new
  copy. Otherwise all would count three copies for months, while there are two.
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
