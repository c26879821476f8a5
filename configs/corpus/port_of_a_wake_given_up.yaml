title: A wake that fails while the others hibernate releases its HTTP port (R42)
story: |
  A member's disk is wiped, so its wake fails, and by then the others hibernate. It used to keep the
  HTTP port of its last attempt until the next wake. Thousands of hibernating databases could have
  leaked a port each.
seed: 20010820
lasts: 71s
nodes: {count: 3, replication_factor: 3, stop_timeout: 1s, heartbeat: 1s}
workload:
  - {database: shop/users, at: 40545ms, node: n1, until: 71s, every: 7s, writes: 0.7, strong: true}
  - {database: shop/orders, at: 14898ms, node: n2, until: 71s, every: 10s, writes: 0.0, takes: 3221ms}
  - {database: shop/orders, at: 11755ms, node: n3, until: 38605ms, every: 150ms, writes: 0.7}
  - {database: shop/users, at: 15340ms, node: n3, writes: 0.7}
  - {database: shop/users, at: 12777ms, node: n3, until: 15657ms, every: 20ms, writes: 0.3}
faults:
  - {fill: disk, at: 65761ms, node: n3, for: 45s, back: 0, factor: 50}
  - {crash: machine, at: 61361ms, node: all, for: 2s, back: 0, factor: 5}
  - {pause: worker, at: 28967ms, node: n2, database: shop/orders, for: 8s, factor: 5}
  - {pause: worker, at: 26235ms, node: n1, for: 2s, back: 5s, factor: 5}
  - {fill: disk, at: 39088ms, node: n2, for: 45s, factor: 5}
  - {crash: machine, at: 56936ms, node: all, for: 300ms, back: 0, factor: 50}
  - {crash: machine, at: 54599ms, node: all, for: 25s, back: 20s, factor: 5}
  - {fill: disk, at: 12878ms, node: n3, for: 45s, factor: 50}
  - {crash: machine, at: 44175ms, node: n2, for: 8s, back: 0, factor: 5}
  - {crash: machine, at: 39539ms, node: all, for: 2s, back: 0, factor: 5}
  - {wipe: disk, at: 37632ms, node: n1, for: 25s, back: 5s, factor: 5}
  - {revoke: key, at: 62689ms, node: n1, key: k1}
