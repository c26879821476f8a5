title: Two of five members wake for one query, and give up in turn
story: |
  Three of five machines are down. A client wakes the database at n1, and n2 starts two seconds
  later. When n1 gives up, n2 is still running and wakes it again. But n1 does not do the same to
  n2, because no client waits any more. So both hibernate again.
seed: 1
lasts: 150s
nodes: {count: 5, replication_factor: 5, hibernation_timeout: 3s, health_interval: 2s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n1, at: 12s, writes: 1.0}
faults:
  - {crash: machine, node: n3, at: 10s, back: never}
  - {crash: machine, node: n4, at: 10s, back: never}
  - {crash: machine, node: n5, at: 10s, back: never}
  - {partition: in, node: n2, at: 11900ms, for: 200ms}
expect:
  - {never: wakeup request received, after: 30s}
  - {processes: 0, at: 140s}
