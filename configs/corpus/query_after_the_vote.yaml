title: A query reaches a member that has voted for a sleep, while the others obey the commit (F113)
story: |
  n3 has voted, and a client comes before the commit does. It takes its vote back, which is too
  late: the others are on their way to sleep. So n3 ignores the commit, and calls them back. When it
  did not, it had no quorum until somebody else woke them, seconds later.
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
