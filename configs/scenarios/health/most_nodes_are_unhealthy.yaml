title: Nothing moves while most nodes are unhealthy
story: |
  A shared volume fills, and three of five nodes are below their reserve for much longer than
  replace_after. The other two would only fill up too, so every replica stays where it is.
seed: 1
lasts: 60s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, replace_after: 5s, asleep: 10}
workload:
  - {database: myapp/d0, node: n1, at: 50s, writes: 1}
faults:
  - {fill: reserve, node: n1, at: 5s, for: 40s}
  - {fill: reserve, node: n2, at: 5s, for: 40s}
  - {fill: reserve, node: n3, at: 6s, for: 40s}
expect:
  - {seen: node unhealthy, node: n4, times: 3}
  - {never: repair begun}
  - {answered: all}
