title: A wake needs a replica that seemed damaged
story: |
  n1 is dead. At the next wake n2's rqlited dies five times, so n2 considers its replica damaged and
  requests a rebuild. But n3 cannot lead alone. A client waits at n2, which keeps learning that the
  database hibernates. It stays up anyway and retries its replica, and the two are a quorum. Found
  by seed 95283900 of the profile members.
seed: 1
lasts: 30s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n2, at: 12s, every: 1s, until: 28s}
faults:
  - {crash: machine, at: 8s, node: n1, back: never}
  - {retire: node, at: 9s, node: n3, source: n1}
  - {fail: start, at: 11s, node: n2, times: 5, cause: crashed}
expect:
  - {seen: replica unusable, node: n2, times: 1}
  - {seen: woken, node: n2, after: 12s, at: 25s}
  - {never: copy begun}
