title: A long read overlaps a snapshot
story: |
  Clients write continuously, so the node takes snapshots. A long read blocks one until it fails. By
  then rqlited has moved part of the WAL, which its next snapshot would lack, and those rows would
  be lost after the sleep. So the next snapshot copies the whole database (P36).
seed: 1
nodes: {replication_factor: 1, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, at: 1s, every: 100ms, until: 30s, writes: 1.0}
  - {database: myapp/users, at: 3s, every: 8s, until: 25s, writes: 0.0, takes: 12s}
  - {database: myapp/users, at: 45s, writes: 0.5, queries: 4}
expect:
  - {seen: sleep sealed, at: 40s}
  - {state: active, database: myapp/users, at: 46s}
  - acknowledged: 200
