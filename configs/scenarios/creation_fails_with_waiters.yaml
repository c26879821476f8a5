title: All queries that wait for a failed creation get a response (seed 73)
story: |
  Queries arrive during a creation that then fails. They used to wait for ever. Now each gets a
  response, or waits for the next attempt (F9, R38).
seed: 73
lasts: 30s
nodes: {workers: 2, hibernation_timeout: 1s, stop_timeout: 200ms, heartbeat: 1s}
workload:
  - {database: shop/orders, at: 14147ms, writes: 0.0, takes: 3597ms}
  - {database: shop/users, at: 20925ms, queries: 126, writes: 0.0}
  - {database: shop/orders, at: 23876ms, writes: 1.0, direct: true}
  - {database: a/b_c, at: 20041ms, writes: 0.0, takes: 2762ms}
  - {database: shop/orders, at: 19841ms, until: 30s, every: 300ms, writes: 0.0, strong: true}
  - {database: a_b/c, at: 23016ms, writes: 1.0}
  - {database: a_b/c, at: 15353ms, writes: 0.0, takes: 1120ms}
faults:
  - {slow: disk, at: {event: hibernated, nth: 5, after: 200us}, back: 0, factor: 5}
  - {pause: rqlited, at: {event: "database idle", nth: 3}, database: a_b/c, for: 300ms, back: 3s, factor: 5}
  - {steal: raft, at: 23463ms, database: a_b/c, back: 3s, factor: 50}
  - {repeat: Probed, at: 724ms, for: 4s, back: 0, factor: 50}
  - {repeat: GateAck, at: {event: Terminate}, for: 50ms, back: 50ms, factor: 50}
  - {pause: rqlited, at: {event: Snapshot, after: 60ms}, for: 50ms, back: 50ms, factor: 50}
  - {kill: node, at: 14060ms, database: a/b_c, for: 50ms, back: 3s, factor: 5}
  - {steal: raft, at: {event: ReleasePorts, nth: 3}, database: shop/users, for: 300ms, factor: 50}
  - {repeat: GateAck, at: {event: "database created", after: 400ms}, for: 300ms, back: 0, factor: 5}
  - {pause: node, at: 20857ms, database: a/b_c, for: 7s, back: 50ms, factor: 5}
  - {repeat: GateAck, at: {event: hibernated, nth: 2}, for: 300ms, back: 50ms, factor: 50}
  - {kill: worker, at: 18323ms, database: shop/orders, for: 300ms, back: 50ms, factor: 5}
  - {kill: node, at: {event: Probed, nth: 5}, database: a/b_c, back: 3s, factor: 50}
  - {remove: binary, at: {event: "wakeup request received", nth: 5, after: 200us}, back: 50ms, factor: 50}
  - {crash: machine, at: 7081ms, for: 7s, factor: 50}
  - {fail: start, at: 196ms, for: 4s, back: 0, factor: 5}
  - {steal: raft, at: {event: Used, after: 400ms}, database: shop/users, back: 3s, factor: 50}
  - {kill: node, at: {event: Write, nth: 3, after: 5ms}, database: a_b/c, for: 50ms, back: 50ms, factor: 5}
  - {pause: worker, at: {event: Probe, nth: 2}, factor: 5}
  - {fill: disk, at: 2891ms, for: 50ms, factor: 5}
  - {fail: start, at: 9894ms, database: a/b_c, for: 50ms, back: 3s, factor: 50}
  - {pause: rqlited, at: {event: Probe, nth: 2}, database: shop/orders, for: 4s, factor: 5}
  - {kill: node, at: {event: "sleep committed", nth: 3, after: 400ms}, database: shop/orders, for: 7s, back: 50ms, factor: 5}
  - {hang: start, at: 6135ms, database: shop/orders, for: 50ms, back: 0, times: 2, factor: 5}
  - {kill: worker, at: {event: "sleep committed", nth: 4, after: 400ms}, database: shop/orders, back: 0, factor: 50}
  - {pause: rqlited, at: {event: ReleasePorts, nth: 3, after: 200us}, database: a/b_c, for: 7s, factor: 50}
  - {stop: node, at: 3984ms, factor: 50}
  - {fail: start, at: 12901ms, database: shop/users, back: 0, times: 5, factor: 50}
  - {fail: start, at: {event: Snapshotted, nth: 2, after: 200us}, for: 7s, times: 5, factor: 5}
  - {repeat: ProcessExited, at: 20034ms, for: 300ms, factor: 5}
expect:
  - {seen: creation aborted}
  - {seen: creation failed}
  - {seen: database created}
