title: A follower that restarts, and a slow query, do not depose the leader
story: |
  n1 leads. The rqlited of n2 restarts and knows no leader, but n3 still follows n1. Later the
  gateway of n1 stalls, so the queries of n3 wait and n3 suspects the leader. The members check it,
  and reach it. Nobody campaigns.
seed: 4
lasts: 12s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0}
workload:
  - {database: shop/orders, node: n1, at: 2s, writes: 1.0}
  - {database: shop/orders, node: n3, at: 3s, until: 11s, every: 200ms}
faults:
  - {kill: rqlited, node: n2, at: 6s}
  - {pause: worker, node: n1, at: 9s, for: 1s}
expect:
  - {seen: instance started, node: n2, after: 6s}
  - {never: election started, after: 3s}
  - {answered: all}
