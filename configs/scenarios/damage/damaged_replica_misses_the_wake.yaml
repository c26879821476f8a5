title: The member whose replica seemed damaged misses a wake
story: |
  n2 considers its replica damaged, and the database hibernates before it is rebuilt. n1 dies. A
  client of n3 wakes the database, but the intent to n2 is lost. Without a quorum, n3 requests the
  others' status, and n2 reports that it hibernates without a replica. n3 wakes it anyway, n2
  retries its replica, and the query succeeds.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 8433ms}
  - {database: myapp/users, node: n3, at: 25s}
faults:
  - {fail: start, at: 7s, node: n2, times: 5, cause: crashed}
  - {partition: out, node: n2, at: 14s, for: 8s}
  - {crash: machine, at: 21s, node: n1, back: never}
  - {retire: node, at: 23s, node: n3, source: n1}
  - {partition: in, node: n2, at: 24900ms, for: 200ms}
expect:
  - {seen: replica unusable, node: n2, times: 1}
  - {seen: wake intent sent, node: n3, after: 25s}
  - {answered: all}
