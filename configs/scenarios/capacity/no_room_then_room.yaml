title: A dead machine is replaced as soon as a new one joins (R44)
story: |
  One of three nodes dies. The other two keep serving, and keep searching for a replacement. A new
  node becomes that as soon as it joins the cluster.
seed: 49
lasts: 90s
nodes:
  count: 4
  replication_factor: 3
  health_interval: 1s
  hibernation_timeout: 5s
  replace_after: 10s
  late: [n4]
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 60s, every: 100ms, writes: 0.8}
faults:
  - {crash: machine, node: n3, at: 8s, back: never}
  - {start: node, node: n4, at: 40s}
expect:
  - {seen: no replacement, at: 40s, times: 1}
  - {seen: member replaced, after: 40s, at: 50s, times: 1}
  - {seen: sleep sealed, times: 1}
  - {acknowledged: 400, database: myapp/users}
