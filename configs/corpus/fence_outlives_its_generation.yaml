title: A member fetches for a fence until the next generation runs, and the database is still evicted (H7)
story: |
  Found by the seed 3700167 of the profile histories. The fence's task waited for the exit of the next
  generation's process. It was never ended, and it prevented every eviction.
seed: 3700167
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 2s, stop_timeout: 1s, replace_after: 4s, bucket: true, evict_after: 8s}
workload:
  - {database: shop/orders, at: 5s, node: n1, until: 7s, every: 300ms, writes: 0.8}
  - {database: shop/orders, at: {event: Archive, after: 100ms}, node: n1, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders, at: 15912ms, node: n1, writes: 0.0, cold: true}
  - {database: shop/orders2, at: 28757ms, node: n2, writes: 0.0, cold: true}
  - {database: shop/orders, at: 24334ms, node: n2, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders2, at: 18991ms, node: n3, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders, at: {event: fenced, nth: 3, after: 2ms}, node: n2, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders2, at: 34602ms, node: n2, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders1, at: 21238ms, node: n3, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders1, at: 49079ms, node: n3, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders1, at: 23813ms, node: n1, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders1, at: 33913ms, node: n3, queries: 3, writes: 0.6, strong: true}
  - {database: shop/orders, at: {event: Snapshot, after: 100ms}, node: n1, queries: 3, writes: 0.6, strong: true}
faults:
  - {fork: database, at: {event: BeginGeneration}, node: n1, database: shop/orders, for: 0, into: shop/orders0}
  - {fork: database, at: 44421ms, node: n3, database: shop/orders, for: 0, into: shop/orders1}
  - {fork: database, at: {event: Fetch}, node: n1, database: shop/orders1, for: 0, into: shop/orders2}
  - {crash: machine, at: {event: Fetched, nth: 2, after: 15ms}, node: n1, for: 4s, back: 0}
  - {pause: node, at: {event: fenced, nth: 3, after: 15ms}, node: n1, for: 4s}
  - {partition: in, at: 40216ms, node: n3, for: 200us, side: [n3]}
  - {partition: in, at: {event: "eviction begun", after: 100ms}, node: n1, for: 200us, side: [n1]}
  - {partition: in, at: {event: reconfigured, after: 2ms}, node: n1, for: 200us, side: [n1]}
  - {bucket: unanswered, at: 31488ms, for: 4s, times: 3}
