title: A member rejects the epoch in which a failed drop is resolved
story: |
  n1 prepares a drop and is paused before any peer learns of it. The operator retries on n2, which
  promises itself several epochs without success. Clients keep writing. When n1 resumes, n3 promises
  it the next epoch and n2 rejects it. Neither has prepared the drop, so the database stays.
seed: 94800762
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 2s, hibernation_timeout: 20s, stop_timeout: 1s}
workload:
  - {database: shop/orders, at: 4s, node: n2, until: 60s, every: 1500ms, writes: 1.0}
faults:
  - {drop: database, at: 10s, node: n2, database: shop/orders}
  - {pause: node, at: {event: Terminate}, node: n1, for: 9500ms}
  - {partition: both, at: 10803ms, node: n2, for: 8s, side: [n2]}
expect:
  - {seen: drop aborted, after: 19s, at: 25s}
  - {never: database dropped}
