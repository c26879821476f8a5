title: A query reaches a member that has voted for a sleep, while the others are stopping
story: |
  A query reaches n3 between its vote and the commit. Its veto is too late, because the others are
  already stopping. So n3 ignores the commit and wakes them. It used not to, and had no quorum for
  seconds.
seed: 3
lasts: 25s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 1s}
workload:
  - {database: shop/d1, node: n1, at: 9s, writes: 1.0}
  - {database: shop/d1, node: n3, at: {event: ContentsRead, after: 300us}}
  - {database: shop/d1, node: n3, at: {event: "commit ignored", after: 300ms}, writes: 1.0}
expect:
  - {seen: "commit ignored"}
  - {answered: all}
