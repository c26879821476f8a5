title: A member that has to leave loses its vote, just as the database is about to fall asleep (F304)
story: |
  n1 has removed the voter of n3. Before a list of members says so, the sleep takes a newer epoch.
  The database slept with a member that had no vote, and the next wake failed on that node. Now the
  leader's node takes back its vote for the sleep.
seed: 94191282
lasts: 12s
nodes: {count: 5, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n1, queries: 3, writes: 0.7}
  - {database: shop/orders, at: 11186ms, node: n3}
  - {database: shop/orders, at: 7034ms, node: n2, queries: 6}
faults:
  - {drain: node, at: 7019ms, node: n1, source: n3}
  - {crash: machine, at: {event: "newcomer named"}, node: n2, back: 0}
  - {partition: in, at: {event: "member taken in anew", after: 1ms}, node: n1, for: 200us, side: [n1]}
  - {partition: in, at: {event: "copy complete", after: 50ms}, node: n5, for: 200us, side: [n5]}
  - {partition: in, at: {event: VotersRemoved}, node: n1, for: 200us, side: [n1]}
  - {partition: both, at: 8638ms, node: n5, for: 500ms, source: n2}
  - {partition: both, at: 8767ms, node: n1, for: 4s, source: n4}
expect:
  - {seen: sleep vetoed, at: 10s}
  - {seen: member left, at: 11s}
