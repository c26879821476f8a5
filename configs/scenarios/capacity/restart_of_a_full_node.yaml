title: A restarted node makes room for the replicas that other members run
story: |
  Each node runs at most three databases, and clients keep waking others. n2 restarts. It must start
  its replicas of the databases that are awake, although none of its clients wants them. Otherwise
  those could not hibernate, and would keep the slots of n1 and n3.
seed: 1
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s, max_databases: 3, leader: n1}
workload:
  - {database: myapp/d0, node: n1, at: 2000ms, writes: 1}
  - {database: myapp/d1, node: n1, at: 4000ms, writes: 1}
  - {database: myapp/d2, node: n1, at: 6000ms, writes: 1}
  - {database: myapp/d3, node: n1, at: 8000ms, writes: 1}
  - {database: myapp/d4, node: n1, at: 10000ms, writes: 1}
  - {database: myapp/d5, node: n1, at: 12000ms, writes: 1}
  - {database: myapp/d6, node: n1, at: 14000ms, writes: 1}
  - {database: myapp/d7, node: n1, at: 16000ms, writes: 1}
  - {database: myapp/d0, node: n1, at: 22300ms, writes: 1}
  - {database: myapp/d1, node: n1, at: 23500ms, writes: 1}
  - {database: myapp/d2, node: n1, at: 25100ms, writes: 1}
  - {database: myapp/d3, node: n1, at: 26500ms, writes: 1}
  - {database: myapp/d4, node: n3, at: 28300ms, writes: 1}
  - {database: myapp/d5, node: n3, at: 29900ms, writes: 1}
  - {database: myapp/d6, node: n1, at: 31000ms, writes: 1}
  - {database: myapp/d7, node: n3, at: 32500ms, writes: 1}
  - {database: myapp/d0, node: n3, at: 34300ms, writes: 1}
  - {database: myapp/d1, node: n3, at: 35700ms, writes: 1}
  - {database: myapp/d2, node: n1, at: 37300ms, writes: 1}
  - {database: myapp/d3, node: n3, at: 38500ms, writes: 1}
  - {database: myapp/d4, node: n3, at: 40000ms, writes: 1}
  - {database: myapp/d5, node: n3, at: 41900ms, writes: 1}
faults:
  - {crash: machine, node: n2, at: 25900ms, back: 500ms}
expect:
  - answered: all
  - {seen: woken, node: n2, database: myapp/d3, after: 27s, at: 32500ms}
