title: The announcement of a revocation is lost (P23)
story: |
  A key that all three nodes accept is revoked on n2 while the network loses everything. n2's next
  heartbeat shows that its keys differ, so the others sync. Within 15 seconds every gateway rejects
  the key, also after workers, nodes and machines restart.
seed: 71
lasts: 60s
nodes: {count: 3, replication_factor: 3}
faults:
  - {create: key, key: ours, node: n1, at: 15s}
  - {disturb: network, loss: 1, at: 20900ms, for: 300ms}
  - {revoke: key, key: ours, node: n2, at: 21s}
  - {kill: worker, node: n1, at: 40s}
  - {crash: machine, node: n3, at: 40s, back: 2s}
expect:
  - {accepts: ours, at: 16s}
  - {rejects: ours, node: n2, at: 22s}
  - {accepts: ours, node: n1, at: 22s}
  - {accepts: ours, node: n3, at: 22s}
  - {rejects: ours, at: 36s}
  - {seen: key revoked, times: 3}
  - {rejects: ours, at: 50s}
