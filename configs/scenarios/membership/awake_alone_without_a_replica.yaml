title: A member without a replica wakes alone
story: |
  n2 has lost its replica, and the database hibernates before it is rebuilt, while n2 is cut off.
  A wake intent of n4 reaches only n2, which hibernates again at its deadline. When the others hear
  it again, it is repaired without any client.
seed: 3
lasts: 120s
nodes: {count: 4, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n1, at: 2s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 8s, writes: 1.0}
  - {database: myapp/users, node: n4, at: 20s, writes: 1.0}
faults:
  - {wipe: databases, node: n2, at: 6900ms, back: 100ms}
  - {partition: out, node: n2, at: 8020ms, for: 90s}
  - {partition: both, node: n4, side: [n2, n4], at: 19900ms, for: 70s}
expect:
  - {seen: asleep after the others, node: n2, after: 21s, at: 90s}
  - {seen: generation begun, node: n2}
