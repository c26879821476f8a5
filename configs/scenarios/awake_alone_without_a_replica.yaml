title: A member without a replica is awake alone (F349)
story: |
  n2 has lost its replica, and the database hibernates before it is rebuilt, while n2 is cut off. n2
  does not wait for ever for members that sleep. It hibernates too, and is repaired without any
  client.
seed: 3
lasts: 200s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s, replace_after: 30s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 8s, writes: 1.0}
faults:
  - {wipe: databases, node: n2, at: 6s, back: 1s}
  - {partition: out, node: n2, at: 8100ms, for: 15s}
expect:
  - {seen: generation begun, node: n2}
  - {state: hibernating, database: myapp/users}
