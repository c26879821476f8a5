title: Every undisturbed sleep of three replicas is sealed (P34)
story: |
  A database is written until the last moment before it may hibernate. Followers lag, so the commit
  waits until each has applied the index of the leader's strong read, while the leader still runs.
  All three then stop at the same index. Both the first and the second sleep are sealed.
seed: 31
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 3s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 8s, every: 20ms, writes: 1}
  - {database: myapp/users, node: n3, at: 20s, until: 24s, every: 20ms, writes: 0.8}
expect:
  - {state: hibernating, database: myapp/users, node: n2, at: 18s}
  - {seen: sleep sealed, times: 2}
