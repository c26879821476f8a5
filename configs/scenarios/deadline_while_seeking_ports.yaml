title: A deadline expires while a restart is still reserving ports (seed 40628)
story: |
  A paused node finds two timers expired at once: a restart begins, and its deadline is already
  over. The restart used to be forgotten. Now it is retried (F46, P7).
seed: 40628
lasts: 30s
nodes: {workers: 3, stop_timeout: 200ms, heartbeat: 1s}
workload:
  - {database: shop/orders, at: 20653ms, queries: 83, writes: 0.0}
  - {database: a/b_c, at: 11501ms, writes: 1.0}
  - {database: a/b_c, at: 17057ms, until: 19157ms, every: 300ms, writes: 1.0, strong: true}
  - {database: shop/users, at: 9880ms, queries: 59, writes: 0.0}
  - {database: a_b/c, at: 15849ms, until: 30s, every: 1600ms, writes: 0.0, strong: true}
  - {database: shop/users, at: 16778ms, queries: 28}
faults:
  - {stop: node, at: 2064ms, factor: 50}
  - {slow: disk, at: {event: "database created", nth: 4, after: 5ms}, for: 4s, factor: 5}
  - {pause: node, at: 19143ms, for: 7s, back: 3s, factor: 5}
  - {steal: raft, at: 8336ms, database: a_b/c, for: 300ms, back: 0, factor: 5}
  - {pause: node, at: 27574ms, database: a/b_c, for: 300ms, back: 3s, factor: 50}
  - {kill: worker, at: {event: Used, nth: 3}, database: shop/users, for: 4s, back: 3s, factor: 50}
  - {crash: machine, at: {event: Used, nth: 2, after: 60ms}, for: 300ms, back: 0, factor: 50}
  - {kill: worker, at: {event: Used}, for: 50ms, factor: 50}
  - {kill: node, at: 17578ms, database: a_b/c, for: 50ms, back: 0, factor: 5}
  - {hang: start, at: 16370ms, for: 300ms, back: 3s, times: 5, factor: 50}
  - {crash: machine, at: 10456ms, factor: 50}
  - {kill: node, at: {event: Used, after: 400ms}, database: shop/users, for: 7s, back: 0, factor: 50}
  - {kill: worker, at: 27932ms, database: shop/orders, for: 7s, factor: 50}
  - {remove: binary, at: {event: Answer, after: 60ms}, for: 7s, back: 0, factor: 50}
expect:
  - {seen: wake failed}
  - {seen: instance started}
