title: A member restarts while the others hibernate (P33)
story: |
  n1 restarts with a record that says awake, while the others have stopped for a sleep that was
  never recorded. A client queries n1, and the wake intent is lost. Without a quorum, n1 requests
  the others' status and wakes them, and the query succeeds.
seed: 255
lasts: 64s
nodes: {count: 3, replication_factor: 3, health_interval: 3s, skew: 600s, drift: 200, stop_timeout: 200ms}
workload:
  - {database: shop/users, at: 8986ms, node: n1}
  - {database: shop/orders, at: 42442ms, node: n1, until: 53842ms, every: 300ms}
  - {database: shop/orders, at: 12620ms, node: n3, until: 23120ms, every: 300ms, writes: 0.0, strong: true}
  - {database: shop/users, at: 50049ms, node: n3, until: 51649ms, every: 50ms, writes: 1.0}
  - {database: shop/orders, at: 41858ms, node: n2, writes: 1.0}
  - {database: shop/orders, at: 59500ms, node: n1}
faults:
  - {disturb: network, at: 40937ms, node: n3, for: 8s, back: 5s, factor: 50, twice: 0.1, slowest: 300ms}
  - {disturb: network, at: 56641ms, node: n3, for: 2s, factor: 50, twice: 0.1}
  - {disturb: network, at: 33288ms, node: n2, for: 25s, factor: 50, slowest: 20ms}
  - {fail: start, at: 8773ms, node: n3, database: shop/users, for: 25s, back: 0, factor: 50}
  - {slow: disk, at: 40159ms, node: n1, for: 300ms, back: 5s, factor: 5}
  - {kill: node, at: {event: ProcessExited, nth: 2}, node: n1, database: shop/orders, for: 300ms, factor: 5}
  - {pause: node, at: {event: "sleep committed"}, node: n3, for: 300ms, back: 20s, factor: 5}
  - {crash: machine, at: 9304ms, node: n2, for: 300ms, back: 5s, factor: 50}
  - {disturb: network, at: 59400ms, node: n1, for: 300ms, loss: 1.0}
expect:
  - {seen: "wake intent sent"}
