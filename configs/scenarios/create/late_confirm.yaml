title: The confirm of an aborted creation arrives after the next request
story: |
  A node has just made an offer for a new attempt when the confirm of the previous one arrives. That
  does not cancel the newer offer, so the creation finds a majority and succeeds.
seed: 20113
lasts: 64s
nodes: {count: 4, health_interval: 1s, drift: 200, hibernation_timeout: 6s, stop_timeout: 200ms}
workload:
  - {database: shop/orders, at: 42401ms, node: n4, writes: 1.0}
  - {database: shop/users, at: 22075ms, node: n2, writes: 0.0}
  - {database: shop/users, at: 25497ms, node: n2, until: 31197ms, every: 300ms, writes: 1.0, strong: true}
  - {database: shop/orders, at: 50839ms, node: n1, until: 64s, every: 900ms, writes: 1.0}
faults:
  - {partition: both, at: 35577ms, node: n2, for: 25s, factor: 50, side: [n4]}
  - {slow: disk, at: 23532ms, node: n1, for: 2s, back: 5s, factor: 50}
  - {disturb: network, at: 21081ms, node: n3, for: 8s, back: 0, factor: 50, loss: 0.2}
  - {disturb: network, at: 38655ms, node: n1, for: 2s, back: 0, factor: 5, loss: 0.2, slowest: 20ms}
  - {pause: node, at: 49094ms, node: n1, for: 25s, back: 0, factor: 5}
  - {hold: both, at: 34428ms, node: n1, for: 2s, back: 20s, factor: 50, side: [n4, n1, n2]}
  - {slow: disk, at: 16551ms, node: n2, for: 8s, back: 20s, factor: 5}
  - {hold: both, at: 12226ms, node: n1, for: 2s, back: 20s, factor: 50, side: [n2]}
expect:
  - {seen: create request received}
