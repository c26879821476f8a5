title: A node counts the peers that joined in its absence before it creates a name (P11)
story: |
  n4 and n5 join while n1 is away. When it returns, n1 and n2 are cut off from the rest. n2 knows
  five nodes and n1 only three. But n2 names all five when it responds to the creation. So n1 finds
  no majority, and the other side creates the only database of that name.
seed: 7
lasts: 30s
nodes: {count: 5, replication_factor: 1, health_interval: 1s, hibernation_timeout: 20s, late: [n4, n5]}
workload:
  - {database: myapp/users, node: n1, at: 11520ms, until: 16000ms, every: 100ms, writes: 1}
  - {database: myapp/users, node: n3, at: 11520ms, until: 16000ms, every: 100ms, writes: 1}
faults:
  - {partition: both, node: n1, side: [n1], at: 10000ms, for: 1500ms}
  - {start: node, node: n4, at: 10100ms}
  - {start: node, node: n5, at: 10100ms}
  - {partition: both, node: n1, side: [n1, n2], at: 11500ms, for: 8s}
expect:
  - {seen: database created, database: myapp/users, times: 1}
  - {never: conflict}
