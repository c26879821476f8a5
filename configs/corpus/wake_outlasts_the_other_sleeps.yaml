title: A wake that lacked a Raft port succeeds after all other databases have hibernated (R42)
story: |
  With two Raft ports on each node, two databases cannot start until the others hibernate. In the
  pause before their next attempt no rqlited ran, so the final check took the cluster for quiescent,
  and then found their processes. That was a mistake of the check.
seed: 3700157
lasts: 71s
nodes: {count: 5, replication_factor: 3, late: [n5], hibernation_timeout: 10s, stop_timeout: 1s, narrow: [n1, n2, n3, n4, n5], heartbeat: 250ms}
workload:
  - {database: shop/users, at: 15766ms, node: n1, queries: 20, writes: 0.7}
  - {database: shop/users, at: 30479ms, node: n1, until: 38879ms, every: 400ms, writes: 0.7}
  - {database: a_b/c, at: 11s, node: n2, until: 71s, every: 20s, writes: 0.0, takes: 2367ms}
  - {database: a_b/c, at: 11s, node: n5, until: 14550ms, every: 50ms, writes: 1.0, strong: true}
  - {database: shop/orders, at: {event: SealedCopy, after: 40ms}, node: n5, writes: 0.0, cold: true, optional: true}
  - {database: shop/users, at: 40540ms, node: n4, until: 71s, every: 700ms, writes: 0.0, takes: 2s, cold: true}
  - {database: shop/orders, at: {event: "sleep sealed", nth: 3}, node: n3, queries: 10, writes: 0.0, max_stale: 600s, optional: true}
  - {database: shop/users, at: {event: "sleep sealed", nth: 3, after: 40ms}, node: n2, writes: 0.0, cold: true, optional: true}
  - {database: other/d0, at: 2s, node: n1}
  - {database: other/d1, at: 2s, node: n1}
  - {database: other/d2, at: 2s, node: n1}
  - {database: other/d3, at: 2s, node: n1}
faults:
  - {partition: both, at: 54544ms, node: n3, for: 25s, factor: 50, side: [n2]}
  - {crash: machine, at: {event: ReleasePorts, nth: 4}, node: n1, for: 8s, back: 20s, factor: 50}
  - {partition: in, at: {event: ReservePorts, nth: 2, after: 5ms}, node: n2, for: 300ms, back: 0, factor: 5, side: [n1, n5]}
  - {disturb: network, at: 28435ms, node: n3, for: 45s, back: 5s, factor: 5, loss: 0.5, slowest: 300ms}
