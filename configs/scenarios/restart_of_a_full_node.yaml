title: A restarted node makes room for the replicas that other members run (F363)
story: |
  Each node runs at most two databases. n2 restarts while d1 and d2 are awake, and its own clients
  then wake d3 and d4, which take both of its slots. Its replicas of the first two must still start,
  or those could never hibernate, and would keep the slots of n1 and n3.
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s, max_databases: 2}
workload:
  - {database: myapp/d3, node: n1, at: 2s, writes: 1}
  - {database: myapp/d4, node: n1, at: 4s, writes: 1}
  - {database: myapp/d5, node: n1, at: 8s, writes: 1}
  - {database: myapp/d6, node: n1, at: 12s, writes: 1}
  - {database: myapp/d1, node: n1, at: 16s, writes: 1}
  - {database: myapp/d2, node: n1, at: 20s, writes: 1}
  - {database: myapp/d3, node: n2, at: 23500ms, writes: 1}
  - {database: myapp/d4, node: n2, at: 23500ms, writes: 1}
  - {database: myapp/d5, node: n1, at: 36s, writes: 1}
  - {database: myapp/d6, node: n1, at: 40s, writes: 1}
faults:
  - {crash: machine, node: n2, at: 23s, back: 500ms}
expect:
  - answered: all
