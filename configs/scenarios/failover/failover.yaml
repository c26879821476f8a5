title: The leader dies, and a fourth node takes its place
story: |
  A database has three replicas in a cluster of four nodes. It is created by its first query,
  hibernates when its clients leave, and wakes when they return. Then its leader's machine fails.
  The other two elect a leader at once, and n4 gets a replica when n1 has stayed away for too long.
show: states  # Without this line, every decision of every node is printed, with its reason.
seed: 1  # The same seed always gives the same run.
lasts: 40s
nodes:
  count: 4  # They are called n1 to n4.
  replication_factor: 3
  leader: n1  # Its rqlited starts first, and so it wins the elections while it lives.
  health_interval: 1s  # The time between two heartbeats.
  hibernation_timeout: 5s  # A database hibernates after so long without a query.
  replace_after: 5s  # The replicas of a dead node are replaced after so long.
workload:
  # Each line is a client that sends its queries to one node. 80 % of them are writes.
  - {database: myapp/users, node: n2, at: 4s, until: 6s, every: 200ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 5s, until: 6s, every: 200ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 20s, until: 39s, every: 200ms, writes: 0.8}
  - {database: myapp/users, node: n3, at: 21s, until: 39s, every: 200ms, writes: 0.8}
  - {database: myapp/users, node: n4, at: 21s, until: 39s, every: 200ms, writes: 0.8}
faults:
  - {crash: machine, node: n1, at: 25s, back: never}
expect:
  - {state: hibernating, database: myapp/users, at: 19s}
  - {processes: 0, at: 19s}
  - {state: absent, database: myapp/users, node: n4, at: 24s}
  - {state: down, database: myapp/users, node: n1}  # Without `at`, this is checked at the end.
  - {state: active, database: myapp/users, node: n4}
  - {answered: all, database: myapp/users}
  - {slowest: 1s, database: myapp/users}
  - {acknowledged: 200, database: myapp/users}
