title: An offer that is never confirmed expires
story: |
  Each node has room for one database. n1 coordinates a creation, and loses power after n2 and n3
  have reserved their slots. Nobody notifies them. When the lease expires, another database can use
  the slots.
seed: 70
lasts: 50s
nodes: {count: 3, replication_factor: 2, health_interval: 1s, max_databases: 1, hibernation_timeout: 1m}
workload:
  - {database: myapp/users, node: n1, at: 4s, writes: 1}
  - {database: myapp/orders, node: n2, at: 30s, writes: 1}
faults:
  - {crash: machine, node: n1, at: {event: create request received}, back: 40s}
expect:
  - {answered: all, database: myapp/orders}
