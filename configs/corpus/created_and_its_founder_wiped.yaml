title: The founder loses its disk just as its creation succeeds (P12)
story: |
  n1 is founder and coordinator, and loses power as it announces success. Then its disk is lost too.
  The other two have seen all voters, and serve. n1 used to conclude that it had never been a voter,
  and aborted a creation that may have been acknowledged. Now it finishes the creation, and is
  rebuilt from the others.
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
  - {seen: "creation finished"}
  - {seen: "copy complete", node: n1}
  - {acknowledged: 1, database: shop/users}
