title: A node that missed the drop of a failed birth is asked again at once (P10, F9)
story: |
  All three nodes are needed for a database, and n2 has no rqlited to execute: the creation fails,
  and the birth is dropped. n3 does not hear of that. A moment later n2 is well, and a client asks
  again. n3 answers that it knows such a database; it is told of the drop and asked once more in the
  same breath, and all three are there.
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
