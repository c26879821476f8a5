title: A member returns without a vote, just after no replacement was found
story: |
  n3 is down, and n4 is to replace it. n3's voter is removed, but then n4 runs short of disk. No
  other node has room, so the next search is due in a minute. n3 returns a few seconds later. As
  always, it rejoins after half a minute without a vote, and then serves its clients.
lasts: 75s
nodes: {count: 4, replication_factor: 3, leader: n1, health_interval: 2s, hibernation_timeout: 1s, stop_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, until: 70s, every: 500ms, node: n2}
faults:
  - {crash: machine, at: 7540ms, node: n3, back: 23s}
  - {fill: reserve, at: {event: "new member", after: 50ms}, node: n4, for: 60s}
  - {partition: both, at: {event: RemoveVoters, after: 2ms}, node: n1, for: 7500ms, source: n2}
expect:
  - {seen: member not admitted, at: 20s}
  - {seen: no replacement, at: 30s}
  - {seen: copy complete, node: n3, at: 70s}
