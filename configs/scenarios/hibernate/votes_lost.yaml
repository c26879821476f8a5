title: Votes for a sleep are lost (P31)
story: |
  The members have closed their gates for a sleep when n3 is briefly cut off, and its vote is lost.
  At the timeout they reopen. The database was not used meanwhile, so the next attempt follows soon,
  not after the whole idle timeout.
lasts: 50s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 20s}
workload:
  - {database: shop/orders, at: 4s, writes: 1}
faults:
  - {partition: both, node: n3, side: [n3], at: {event: Gate, nth: 2}, for: 300ms}
expect:
  - {seen: sleep vetoed, node: n3}
  - {never: sleep committed, at: 36s}
  - {state: hibernating, database: shop/orders, at: 44s}
