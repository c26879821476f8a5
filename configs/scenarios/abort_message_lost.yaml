title: A node that missed the abort of a creation gets a second request at once (P10, F9)
story: |
  A creation needs all three nodes, but n2 cannot execute rqlited, so it is aborted. n3 misses the
  abort. A moment later n2 works and a client retries. n3 responds that the database exists, so it
  is sent the abort and a new request together, and the creation succeeds.
seed: 79
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 5s, hibernation_timeout: 1m}
workload:
  - {database: myapp/users, node: n1, at: 7s, writes: 1}
  - {database: myapp/users, node: n1, at: {event: creation failed, after: 300ms}, writes: 1}
faults:
  - {remove: binary, node: n2, at: 6s, for: 2s}
  - {partition: in, node: n3, at: 7900ms, for: 400ms}
expect:
  - {seen: creation failed, times: 1}
  - {failed: 1}
  - {acknowledged: 1, database: myapp/users}
