title: All machines lose power in the middle of a replacement, and later one is lost (R44)
story: |
  n3 is behind a firewall, and n1 has just removed its voter when the power fails. Afterwards n3 is
  healthy, and every list still names it. The candidate n4 takes its place all the same, so the
  database survives the loss of n2.
lasts: 45s
nodes: {count: 4, replication_factor: 3, leader: n1, health_interval: 1s, hibernation_timeout: 5s, replace_after: 5s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 44s, every: 500ms, writes: 0.8}
faults:
  - {firewall: both, node: n3, at: 6s, for: 10s}
  - {crash: machine, node: n1, at: {event: VotersRemoved}, back: 10s}
  - {crash: machine, node: n2, at: 16s, back: 3s}
  - {crash: machine, node: n3, at: 16s, back: 3s}
  - {crash: machine, node: n4, at: 16s, back: 3s}
  - {crash: machine, node: n2, at: 35s, back: never}
expect:
  - {never: member replaced, at: 16s}
  - {seen: copy complete, node: n4, at: 35s}
  - {answered: all, after: 38s}
