title: A repair wakes a database just as the final checks expect it to hibernate (R44)
story: |
  The hibernating database has one member too many. It is woken to remove that member, and
  hibernates again.
seed: 94183294
lasts: 24s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 9426ms, node: n2, queries: 3}
  - {database: shop/orders, at: 13956ms, node: n1, queries: 3}
  - {database: shop/orders, at: 16657ms, node: n3}
  - {database: shop/orders, at: 7102ms, node: n2}
faults:
  - {crash: machine, at: 8403ms, node: n2, back: 9952ms}
  - {kill: node, at: {event: RemoveVoters, after: 300ms}, node: n1}
  - {pause: node, at: {event: "woken for a repair", after: 300ms}, node: n1, for: 2500ms}
  - {kill: node, at: {event: "copy complete"}, node: n4}
  - {partition: out, at: {event: RemoveVoters, after: 2ms}, node: n3, for: 200us, side: [n3]}
  - {partition: in, at: {event: "replaced here", after: 1ms}, node: n2, for: 200us, side: [n2]}
  - {decommission: node, at: {event: "member replaced", after: 5ms}, node: n1, source: n4}
expect:
  - {seen: member replaced}
