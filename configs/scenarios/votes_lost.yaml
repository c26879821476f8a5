title: "Votes for a sleep are lost (P31, F176)"
story: |
  n1 and n3 have closed their gates for a sleep when n1 is briefly cut off, and the votes are lost.
  At the timeout both reopen. The database was not used meanwhile, so the next attempt follows after
  a quarter of a second, not after the whole idle timeout.
seed: 5
lasts: 64s
nodes: {count: 3, replication_factor: 3, health_interval: 500ms, drift: 200, hibernation_timeout: 1s, stop_timeout: 1s}
workload:
  - {database: shop/users, at: 48439ms, node: n1, queries: 20, writes: 0.0}
  - {database: shop/orders, at: 46081ms, node: n2, queries: 20}
  - {database: shop/orders, at: 34733ms, node: n3, writes: 1.0}
  - {database: shop/users, at: 13865ms, node: n1, queries: 20}
  - {database: shop/users, at: 37462ms, node: n3, until: 39262ms, every: 50ms, strong: true}
faults:
  - {disturb: network, at: 42420ms, node: n2, for: 300ms, back: 0, factor: 5, loss: 0.2, twice: 0.1, slowest: 300ms}
  - {disturb: network, at: 5085ms, node: n3, for: 2s, back: 5s, factor: 50, loss: 0.05, slowest: 20ms}
  - {partition: both, at: {event: woken}, node: n2, for: 8s, factor: 5, side: [n3, n1]}
  - {partition: both, at: 21363ms, node: n3, for: 25s, factor: 5, side: [n2]}
  - {disturb: network, at: 52130ms, node: n2, for: 300ms, back: 5s, factor: 50, loss: 0.05, slowest: 20ms}
  - {fail: start, at: 25258ms, node: n2, database: shop/users, for: 300ms, back: 0, factor: 5}
  - {partition: both, at: 58090ms, node: n3, for: 8s, back: 5s, factor: 5, side: [n1]}
  - {partition: both, at: {event: "database idle", nth: 4, after: 5ms}, node: n1, for: 300ms, back: 20s, factor: 50, side: [n2, n3]}
expect:
  - {seen: "sleep vetoed", database: shop/orders, node: n3}
