title: A key is revoked while nobody hears it (F87, P23)
story: |
  An operator creates a key on n1, and every gateway of three nodes lets it in. It is revoked on n2
  in the very moment in which the network loses everything: n1 and n3 go on letting it in. Nobody
  says it again, but n2's next heartbeat shows that it knows something else; they ask, and 15
  seconds after the operator's word every gateway refuses the key. Workers, nodes and machines that
  are started again refuse it too.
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
