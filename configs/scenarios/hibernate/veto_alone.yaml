title: "A member misses the commit, and promises itself a newer epoch before it learns of the sleep (P33)"
story: |
  n4 is cut off when the commit is sent, so it reopens its gates and requests an epoch of its own.
  When it returns, the others hibernate, and it may not follow. It has no quorum, so it wakes them,
  and later all hibernate together.
seed: 5063
lasts: 64s
nodes: {count: 4, replication_factor: 3, health_interval: 1s, drift: 200, hibernation_timeout: 6s}
workload:
  - {database: shop/orders, at: 8465ms, node: n4, writes: 0.0}
  - {database: shop/orders, at: 9849ms, node: n2, until: 10749ms, every: 900ms, writes: 1.0}
  - {database: shop/users, at: 46980ms, node: n3, until: 64s, every: 3s, writes: 0.0}
  - {database: shop/users, at: 44121ms, node: n1, until: 64s, every: 3s, strong: true}
  - {database: shop/orders, at: 9550ms, node: n1, until: 20350ms, every: 900ms, writes: 0.0}
  - {database: shop/users, at: 40374ms, node: n3}
faults:
  - {pause: rqlited, at: {event: Probe}, node: n1, database: shop/orders, for: 2s, factor: 5}
  - {slow: disk, at: 53199ms, node: n2, for: 25s, back: 20s, factor: 50}
  - {crash: machine, at: {event: Answer, after: 5ms}, node: n4, for: 8s, back: 20s, factor: 5}
  - {hold: both, at: 28097ms, node: n1, for: 8s, back: 20s, factor: 50, side: [n2]}
  - {crash: machine, at: 6952ms, node: n3, for: 8s, back: 20s, factor: 5}
  - {hold: both, at: 28832ms, node: n4, for: 2s, back: 0, factor: 5, side: [n4, n1, n3]}
  - {partition: both, at: 51098ms, node: n1, for: 25s, back: 5s, factor: 50, side: [n3, n4]}
  - {disturb: network, at: 46496ms, node: n4, for: 300ms, back: 20s, factor: 5, slowest: 20ms}
  - {disturb: network, at: 41446ms, node: n2, for: 25s, back: 5s, factor: 50, loss: 0.05, slowest: 20ms}
  - {partition: both, at: {event: Gate, nth: 2, after: 400ms}, node: n2, for: 300ms, back: 20s, factor: 50, side: [n3]}
  - {crash: machine, at: 24751ms, node: n4, for: 25s, back: 0, factor: 50}
  - {partition: both, at: 52691ms, node: n4, for: 8s, factor: 5, side: [n4, n2, n1]}
expect:
  - {seen: sleep committed}
