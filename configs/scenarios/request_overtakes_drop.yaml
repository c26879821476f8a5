title: A new creation request overtakes the abort of the previous one (F9, P10)
story: |
  A creation that was resumed from an earlier attempt is aborted, because its offers have expired.
  The next request overtakes the abort on its way to a node that still knows the old incarnation.
  That node is sent the abort, and then the request again.
seed: 2
lasts: 64s
nodes: {count: 3, replication_factor: 3, health_interval: 500ms, stop_timeout: 200ms}
workload:
  - {database: shop/users, at: 31326ms, node: n3, until: 58326ms, every: 3s, writes: 0.0}
  - {database: shop/users, at: 40163ms, node: n2, until: 57263ms, every: 900ms, writes: 1.0}
  - {database: shop/users, at: 29144ms, node: n3}
  - {database: shop/orders, at: 27236ms, node: n2}
  - {database: shop/orders, at: 32230ms, node: n2, until: 48430ms, every: 900ms, writes: 0.0}
  - {database: shop/orders, at: 5562ms, node: n1, writes: 0.0}
  - {database: shop/orders, at: 16750ms, node: n1, until: 64s, every: 3s, writes: 0.0}
faults:
  - {stop: node, at: 53312ms, node: n1, for: 8s, back: 20s, factor: 50}
  - {kill: node, at: {event: Snapshot}, node: n2, database: shop/users, for: 300ms, back: 5s, factor: 50}
  - {pause: node, at: {event: Terminate, nth: 4}, node: n1, database: shop/users, for: 2s, back: 5s, factor: 50}
  - {slow: disk, at: 38764ms, node: n3, for: 2s, factor: 50}
  - {partition: both, at: {event: PortsReserved, after: 400ms}, node: n1, for: 300ms, factor: 50, side: [n3, n1]}
  - {pause: node, at: {event: PortsReserved, nth: 4}, node: n2, database: shop/orders, for: 8s, back: 5s, factor: 50}
  - {slow: disk, at: 57875ms, node: n1, for: 8s, back: 20s, factor: 5}
  - {pause: rqlited, at: {event: "sleep committed", nth: 4, after: 400ms}, node: n1, for: 25s, back: 20s, factor: 5}
  - {partition: both, at: 21052ms, node: n3, for: 2s, factor: 50, side: [n2, n3]}
  - {kill: node, at: 46270ms, node: n3, for: 8s, back: 20s, factor: 50}
  - {hold: both, at: {event: Forget, nth: 2, after: 5ms}, node: n2, for: 2s, back: 20s, factor: 5, side: [n1]}
  - {kill: node, at: 24743ms, node: n3, database: shop/orders, for: 25s, back: 0, factor: 5}
  - {crash: machine, at: {event: Terminate, nth: 5, after: 5ms}, node: n2, for: 300ms, factor: 50}
  - {fail: start, at: 27611ms, node: n2, database: shop/orders, for: 300ms, back: 20s, times: 2, factor: 5}
  - {slow: disk, at: 55259ms, node: n2, for: 25s, back: 5s, factor: 50}
  - {hold: out, at: {event: ReservePorts, nth: 3}, node: n1, for: 25s, back: 0, factor: 5, side: [n1]}
expect:
  - {seen: creation failed}
