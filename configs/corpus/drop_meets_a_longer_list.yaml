title: A list with one more member appears during a drop (R8, P2)
story: |
  n1 writes a list with n4 as a fourth member, and is cut off before any peer has stored it. n2 and
  n3 are a majority of three, and begin a drop. Then n2 learns of the longer list. It keeps its
  epoch, and the drop ends when a majority of the four has prepared it.
seed: 3
lasts: 20s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 7485ms, node: n1}
faults:
  - {decommission: node, at: 7657ms, node: n1, source: n2}
  - {partition: in, at: {event: RemoveVoters, after: 50ms}, node: n1, for: 3100ms, side: [n1]}
  - {pause: node, at: {event: VotersRemoved}, node: n1}
  - {drop: database, at: {event: "new member", after: 50ms}, node: n4, database: shop/orders}
expect:
  - {seen: database dropped, node: n2, at: 20s}
