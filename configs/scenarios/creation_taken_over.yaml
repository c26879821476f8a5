title: Two coordinators carry on one birth (P5, P11)
story: |
  n1 coordinates a creation for a client of n7. Right after it has confirmed the birth, and while
  the first member starts its rqlited, it loses power. The client's node asks the next coordinator,
  which learns of the birth that a majority has stored, and carries it on: it confirms the very same
  birth, with the very same record, so that nobody can tell, nor needs to, whose confirm came first.
  Its founder is gone, so in the end it is dropped and another one made; the client is answered all
  the same.
seed: 48
lasts: 40s
nodes: {count: 7, replication_factor: 3, hibernation_timeout: 1s}
workload:
  - {database: a_b/c, at: 11s, node: n7, writes: 1}
faults:
  - {crash: machine, at: {event: Start}, node: n1, back: 5s}
expect:
  - {seen: birth carried on, database: a_b/c, times: 1}
  - {acknowledged: 1, database: a_b/c}
