title: A node that flaps gets no replicas, and is replaced
story: |
  n1's disk falls below the reserve for four seconds in every seven. No period lasts as long as
  replace_after, but each begins during the probation after the last, so they count as one.
seed: 1
lasts: 70s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, replace_after: 15s, rebalance_after: 2s, hibernation_timeout: 1s}
workload:
  - {database: myapp/a, at: 1s, writes: 1}
  - {database: myapp/b, at: 1200ms, writes: 1}
  - {database: myapp/c, at: 1400ms, writes: 1}
  - {database: myapp/d, at: 1600ms, writes: 1}
faults:
  - {fill: reserve, node: n1, at: 5s, for: 4s}
  - {fill: reserve, node: n1, at: 12s, for: 4s}
  - {fill: reserve, node: n1, at: 19s, for: 4s}
  - {fill: reserve, node: n1, at: 26s, for: 4s}
  - {fill: reserve, node: n1, at: 33s, for: 4s}
expect:
  - {never: repair begun, at: 20s}
  - {seen: replaced here, node: n1, times: 3, at: 30s}
  - {never: move begun, at: 43s}
  - {seen: move begun, after: 43s}
