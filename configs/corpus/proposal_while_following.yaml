title: A member that follows an old sleep gets the proposal of a newer one
story: |
  Shrunk from seed 3508003. n2 learns of a sleep late, and drains its gate to follow it. It vetoes
  the newer proposal, and has the record corrected.
seed: 3508003
lasts: 25839844us
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, at: 4286ms, node: n2, until: 90s, every: 14s}
  - {database: shop/orders, at: 7047ms, node: n1, until: 90s, every: 5s}
faults:
  - {hold: both, at: {event: Snapshot, after: 1ms}, node: n2, for: 13s, side: [n2]}
  - {hold: both, at: {event: "sleep committed", nth: 3}, node: n3, for: 13s, side: [n3]}
  - {hold: both, at: {event: "wakeup request received", nth: 2, after: 5ms}, node: n1, for: 4s, side: [n1]}
