title: A chosen member learns of its creation only from a response
story: |
  Shrunk from seed 3010710 of the profile cluster. A node misses the confirm that chose it, and a
  new request for the name ends the coordinator's round. The node coordinates the next attempt, and
  the founder responds that the name exists. It used to store the record without taking part, so the
  creation could be neither finished nor aborted.
seed: 3
lasts: 21s
nodes: {count: 4, replication_factor: 2, workers: 2, hibernation_timeout: 1s}
workload:
  - {database: a_b/c, at: 11s, node: n3, until: 16150ms, every: 50ms}
  - {database: shop/users, at: 11s, node: n4}
faults:
  - {partition: in, at: {event: create request received, nth: 2, after: 5ms}, node: n4, for: 8s, side: [n3, n2]}
