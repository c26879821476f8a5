title: A second coordinator takes over a creation (P5, P11)
story: |
  n1 coordinates a creation for a client of n7, and loses power right after confirming it. The next
  coordinator learns of the creation that a majority has stored, and confirms it with an identical
  record, so the order of the two confirms does not matter. The founder is down, so that creation is
  aborted in the end. Another one succeeds, and the client gets its response.
seed: 48
lasts: 40s
nodes: {count: 7, replication_factor: 3, hibernation_timeout: 1s}
workload:
  - {database: a_b/c, at: 11s, node: n7, writes: 1}
faults:
  - {crash: machine, at: {event: Start}, node: n1, back: 5s}
expect:
  - {seen: creation resumed, database: a_b/c, times: 1}
  - {acknowledged: 1, database: a_b/c}
