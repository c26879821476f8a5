title: A leader admits no query while its successor may still campaign
story: |
  n1 has supported the pre-vote of n2, whose machine then loses power. n1 cannot know whether the
  campaign has begun. It keeps its gate closed until the support has expired, and then serves the
  queries that have waited.
lasts: 50s
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 0s
  rebalance_after: 10s
  leader: n1
workload:
  - {database: shop/t0, node: n1, at: 3000ms, writes: 1}
  - {database: shop/t1, node: n2, at: 3300ms, writes: 1}
  - {database: shop/t0, node: n3, at: 16s, writes: 1}
  - {database: shop/t1, node: n3, at: 16s, writes: 1}
faults:
  - {crash: machine, node: n2, at: {event: election started}, back: 10s}
expect:
  - {never: handover cancelled, at: 19s}
  - {seen: handover cancelled, at: 23s}
  - {answered: all}
  - {spread: 1}
