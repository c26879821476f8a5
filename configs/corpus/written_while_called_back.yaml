title: A write arrives while two of three members are stopping for an aborted sleep
story: |
  n3's rqlited had not got SIGTERM yet, so it kept running. The others served its strong read in
  their last milliseconds, and the next write lost its leader: "may have been committed". Now that
  read waits for a moment.
seed: 51000032
lasts: 43312500us
nodes: {count: 7, replication_factor: 3, health_interval: 1s, workers: 2, hibernation_timeout: 1s}
workload:
  - {database: shop/d2, at: 16731ms, node: n6, until: 60s, every: 8193ms}
  - {database: shop/d2, at: 8014ms, node: n6, until: 60s, every: 8024ms}
  - {database: shop/d2, at: 14828ms, node: n4, until: 60s, every: 1366ms}
expect:
  - {answered: all}
