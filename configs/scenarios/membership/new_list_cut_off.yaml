title: A member does not join under a list that only a minority has stored (P6)
story: |
  n3 has lost its data, and n1 removes its old voter. Just then both are cut off from the other
  three members, which never get the new list. n3 begins its copy only after the partition.
seed: 1
lasts: 40s
nodes: {count: 5, replication_factor: 5, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 35s, every: 1s, writes: 1}
faults:
  - {wipe: databases, node: n3, at: 8s}
  - {partition: both, node: n1, side: [n1, n3], at: {event: VotersRemoved}, for: 10s}
expect:
  - {never: copy begun, at: 18s}
  - {seen: copy complete, node: n3}
