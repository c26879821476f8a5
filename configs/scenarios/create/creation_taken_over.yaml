title: A second coordinator finishes a creation (P5, P11)
story: |
  n1 coordinates a creation for a client of n7, and loses power just as a majority has stored it.
  The next coordinator learns of that creation, and publishes the same record that n1 would have.
  Its other members serve it, and the client gets its response.
lasts: 40s
nodes: {count: 7, replication_factor: 3, hibernation_timeout: 1s}
workload:
  - {database: a_b/c, at: 11s, node: n7, writes: 1}
faults:
  - {crash: machine, at: {event: Bootstrap}, node: n1, back: 5s}
expect:
  - {seen: creation resumed, database: a_b/c, times: 1}
  - {acknowledged: 1, database: a_b/c}
