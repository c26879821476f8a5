title: A restarted node does not know the age of its sealed copy (P34)
story: |
  Three replicas hibernate, sealed. n3 restarts and is cut off while the others wake and accept
  writes. Its file matches the seal, but it cannot tell how stale that is. A client of n3 that
  accepts data five seconds old must not get data ten seconds old, so it waits until n3 is
  reachable.
seed: 814
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n1, at: 20s, until: 24s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n3, at: 25s, writes: 0, max_stale: 15s}
faults:
  - {kill: node, node: n3, at: 15s, back: 4500ms}
  - {partition: both, node: n3, at: 15s, for: 15s}
expect:
  - {seen: sleep sealed, after: 5s}
  - {stale: 0}
  - {answered: all}
