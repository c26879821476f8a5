title: The time in a restarted node's queue does not count against a start (R68)
story: |
  Sixty databases are awake when n3 restarts, and its starts are slow, so the last ones are queued
  for longer than a wake may take. None of them is taken for hung, and no query fails.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 300s}
workload:
  - {database: myapp/d, among: 60, node: n1, at: 3s, until: 25s, every: 100ms, writes: 1}
  - {database: myapp/d, among: 60, node: n3, at: 32s, until: 55s, every: 200ms, writes: 1}
faults:
  - {stop: node, node: n3, at: 27s, back: 2s}
  - {slow: start, node: n3, at: 28s, for: 560ms, times: 60}
expect:
  - answered: all
  - {never: wake failed}
