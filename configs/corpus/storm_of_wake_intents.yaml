title: A node that discards its replica does not flood its peers with wake intents
story: |
  Each response to its intent contained the record, and each record made it send another intent for
  its client. So the messages multiplied without end.
seed: 86000041
lasts: 71s
nodes: {count: 5, replication_factor: 3, health_interval: 3s, drift: 200, hibernation_timeout: 1s, stop_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/users, at: 11s, node: n1, queries: 100, writes: 0.3}
  - {database: shop/orders, at: 11997ms, node: n2, until: 18947ms, every: 50ms, writes: 0.3, strong: true}
  - {database: shop/users, at: 14463ms, node: n3, until: 71s, every: 4s, writes: 1.0}
  - {database: shop/users, at: 11s, node: n4, until: 71s, every: 4s, writes: 0.7}
  - {database: shop/orders, at: 11s, node: n4, until: 71s, every: 7s, queries: 20, writes: 0.0, strong: true}
  - {database: shop/orders, at: 36735ms, node: n5, until: 71s, every: 4s, writes: 0.7, strong: true}
  - {database: shop/users, at: 39210ms, node: n4, until: 71s, every: 50ms, writes: 0.0, cold: true}
faults:
  - {pause: worker, at: 37948ms, node: n3, for: 2s, back: 5s, factor: 5}
  - {crash: machine, at: 30013ms, node: all, for: 300ms, back: 5s, factor: 5}
  - {crash: machine, at: 50691ms, node: all, for: 8s, back: 5s, factor: 50}
  - {kill: worker, at: 64116ms, node: n2, database: shop/users, for: 300ms, back: 0, factor: 5}
  - {partition: both, at: {event: create request received, after: 1ms}, node: n2, for: 2s, factor: 50, side: [n2]}
  - {partition: both, at: {event: ProcessReady, nth: 5, after: 5ms}, node: n3, for: 45s, factor: 5, side: [n3, n2]}
  - {crash: machine, at: 14595ms, node: all, for: 300ms, back: 0, factor: 5}
  - {crash: machine, at: 52022ms, node: all, for: 25s, back: 5s, factor: 5}
  - {pause: worker, at: 60808ms, node: n1, database: shop/users, for: 300ms, factor: 50}
