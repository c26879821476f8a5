title: API keys survive their nodes, and new nodes learn them (R36, P23)
story: |
  Two keys are created on n1 and n2, and one is revoked on n3. n4 joins and learns both while
  syncing. Then all machines lose power, and n1 its disk too. Afterwards n1 still accepts the valid
  key and rejects the other.
seed: 72
lasts: 80s
nodes: {count: 4, replication_factor: 3, late: [n4]}
faults:
  - {create: key, key: good, node: n1, at: 15s}
  - {create: key, key: stolen, node: n2, at: 15s}
  - {revoke: key, key: stolen, node: n3, at: 17s}
  - {start: node, node: n4, at: 20s}
  - {crash: machine, node: all, at: 40s, back: 1s}
  - {wipe: disk, node: n1, at: 40500ms, back: 1s}
expect:
  - {accepts: good, at: 35s}
  - {rejects: stolen, at: 35s}
  - {seen: key revoked, node: n4, times: 0}
  - {accepts: good, at: 75s}
  - {rejects: stolen, at: 75s}
