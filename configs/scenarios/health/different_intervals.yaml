title: Nodes with different intervals see each other as live
story: |
  n3 sends a heartbeat every 2 s, and the others every 10 s. It does not take them for down between
  their heartbeats, so every creation through it succeeds.
lasts: 60s
nodes:
  count: 3
  replication_factor: 3
  own: [{node: n3, health_interval: 2s}]
workload:
  - {database: shop/new, among: 1000, node: n3, at: 22s, every: 1500ms, until: 45s, writes: 1}
expect:
  - {never: node live, after: 1500ms}
  - {answered: all, within: 2s}
