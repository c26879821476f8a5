title: A revocation survives a partition and a rollback (P23)
story: |
  A key is created on n1, whose disk is then backed up. n3 revokes the key while it is cut off, and
  once the network heals, every node rejects it. Then n1 is restored from the backup, in which the
  key is valid. Its peers keep the revocation, and n1 learns it again before it has finished
  syncing.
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
