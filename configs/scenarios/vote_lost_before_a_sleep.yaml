title: A member comes back just as its voter leaves, and nobody asks any more (F304)
story: |
  n3 was cut off for too long, and n2 removes its voter. At this moment n3 is back, and n2 is cut
  off, so no list ever leaves n3 out. All count three copies, but only two have a vote. The database
  stays awake until that is mended, although no client needs it.
seed: 4
lasts: 90s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3}
  - {database: shop/orders, at: 12592ms, node: n1, queries: 3}
  - {database: shop/orders, at: 11704ms, node: n3}
  - {database: shop/orders, at: {event: "sleep sealed", after: 5ms}, node: n1, cold: true}
  - {database: shop/orders, at: 11645ms, node: n2, writes: 0.0, cold: true}
  - {database: shop/orders, at: 17189ms, node: n1}
faults:
  - {partition: out, at: 9041ms, node: n3, for: 8289ms}
  - {partition: in, at: {event: RemoveVoters, after: 2ms}, node: n2, side: [n2]}
expect:
  - {seen: member not taken in, at: 20s}
  - {seen: copy complete, at: 70s}
final_clients: [nobody]
