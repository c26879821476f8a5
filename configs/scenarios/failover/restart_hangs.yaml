title: A restart that hangs is killed and retried
story: |
  An awake database's rqlited dies, and its restart never becomes ready. It used to hang for ever,
  because only a wake had a deadline. Now the process is killed at its deadline, and the next one
  serves.
seed: 76
lasts: 30s
nodes: {stop_timeout: 200ms}
workload:
  - {database: shop/orders, at: 1s, until: 25s, every: 1600ms, writes: 1.0}
faults:
  - {hang: start, at: 3s, database: shop/orders}
  - {kill: rqlited, at: 4s, database: shop/orders}
expect:
  - {seen: wake failed, after: 4s}
  - {seen: instance started, after: 4s}
