title: The founder of a birth loses its disk in the moment of its success (P12)
story: |
  n1 founds the database, coordinates its birth, and loses power as it tells of the success; then
  its disk is lost, too. The two others have seen all voters, and serve. n1 comes back, knows
  nothing of all that, and took itself for one that had never been a voter: so it dropped a birth
  that clients may have been told of. Now it finishes the birth, and is made anew from the others.
seed: 45000571
lasts: 60s
nodes: {count: 5, replication_factor: 3, hibernation_timeout: 10s, heartbeat: 1s}
workload:
  - {database: shop/users, at: 11s, node: n5}
  - {database: shop/users, at: 50s, node: n5, writes: 1.0}
faults:
  - {crash: machine, at: {event: Probe}, node: n1, back: 20s}
  - {wipe: disk, at: 22121ms, node: n1}
expect:
  - {seen: "birth finished"}
  - {seen: "copy complete", node: n1}
  - {acknowledged: 1, database: shop/users}
