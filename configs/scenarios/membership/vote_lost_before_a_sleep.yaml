title: A member of an unused database returns just as its voter is removed
story: |
  n3 was cut off for too long, and n2 removes its voter. Just then n3 returns and n2 is cut off, so
  every list still names n3. Three replicas are counted, but only two vote. The database stays awake
  until that is repaired, although no client needs it. The candidate n4 runs short of disk, and so
  cannot finish the replacement.
seed: 22
lasts: 90s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, replace_after: 2s, leader: n2}
workload:
  - {database: shop/orders, at: 4s, node: n3, queries: 3}
  - {database: shop/orders, at: 12592ms, node: n1, queries: 3}
  - {database: shop/orders, at: 11704ms, node: n3}
  - {database: shop/orders, at: {event: "sleep sealed", after: 5ms}, node: n1, cold: true}
  - {database: shop/orders, at: 11645ms, node: n2, writes: 0.0, cold: true}
  - {database: shop/orders, at: 16500ms, node: n1}
faults:
  - {partition: out, at: 9041ms, node: n3, for: 8289ms}
  - {partition: in, at: {event: RemoveVoters, after: 2ms}, node: n2, side: [n2], for: 1400ms}
  - {fill: reserve, at: {event: new member, after: 30ms}, node: n4, for: 60s}
expect:
  - {seen: member not admitted, at: 20s}
  - {seen: copy complete, at: 70s}
final_clients: [nobody]
