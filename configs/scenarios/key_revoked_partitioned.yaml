title: A revocation and everything that speaks against it (F20, F87, P23)
story: |
  A key is created on n1, and somebody takes a snapshot of n1's disk. While n1 and n2 are cut off
  from n3, n3 revokes the key; a moment later the network is whole again, and the key is refused
  everywhere. Then n1 is put back to the snapshot, in which the key is good: whoever it tells so
  knows better, and it learns the revocation once more before it has listened to the others.
seed: 73
lasts: 70s
nodes: {count: 3, replication_factor: 3}
faults:
  - {create: key, key: ours, node: n1, at: 15s}
  - {backup: disk, node: n1, at: 17s}
  - {partition: both, side: [n3], node: n3, at: 20s, for: 12s}
  - {revoke: key, key: ours, node: n3, at: 22s}
  - {rollback: disk, node: n1, at: 50s, back: 1s}
expect:
  - {accepts: ours, node: n1, at: 30s}
  - {accepts: ours, node: n2, at: 30s}
  - {rejects: ours, node: n3, at: 30s}
  - {rejects: ours, at: 47s}
  - {rejects: ours, at: 66s}
  - {seen: key revoked, node: n1, times: 2}
