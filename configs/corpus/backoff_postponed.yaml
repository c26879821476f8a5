title: Polling a creation every three seconds postpones the member's own start (P13)
story: |
  Shrunk from seed 8002552 of the profile cluster. The founder is killed, and for a while its binary
  is missing and its port is taken. The backoff grew beyond three seconds, and each poll of the
  creation restarted it, so the member never started.
seed: 8002552
lasts: 62125ms
nodes: {count: 4, replication_factor: 3, hibernation_timeout: 10s}
workload:
  - {database: shop/orders, at: 11s, node: n1}
  - {database: shop/users, at: 11s, node: n4}
faults:
  - {kill: node, at: 13065ms, node: n1}
