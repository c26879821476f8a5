title: A port that a sleeping database gave up is lent to those alone that may give it back (P42)
story: |
  n3 has two Raft ports, and two databases sleep there that have them. While it is down the others
  become busier than it, so of all nodes it would be chosen first for what is created next, and
  would have to keep a port for that for good. It says that it is short of ports: both new databases
  go to the other three, and when the two that slept are wanted n3 can still wake them.
seed: 75
lasts: 90s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s, narrow: [n3], late: [n4]}
workload:
  - {database: myapp/first, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/second, node: n1, at: 14s, until: 15s, every: 50ms, writes: 1}
  - {database: myapp/busy, node: n1, at: 25s, until: 88s, every: 500ms, writes: 1}
  - {database: myapp/third, node: n1, at: 40s, until: 45s, every: 500ms, writes: 1}
  - {database: myapp/fourth, node: n1, at: 50s, until: 55s, every: 500ms, writes: 1}
  - {database: myapp/first, node: n2, at: 75s, until: 76s, every: 50ms, writes: 1}
  - {database: myapp/second, node: n2, at: 75s, until: 76s, every: 50ms, writes: 1}
faults:
  - {start: node, node: n4, at: 17s}
  - {stop: node, node: n3, at: 22s, back: 8s}
expect:
  - {seen: port given up, node: n3, after: 39s, at: 41s}
  - {state: active, database: myapp/first, at: 78s}
  - {state: active, database: myapp/second, at: 78s}
  - {answered: all}
