title: A rolled-back member serves while the only witness is cut off (P71)
story: |
  n2 is down while n1 and n3 acknowledge writes. Then n1 is cut off, and n3's data directory is restored
  from a backup that lacks these writes. n2 and n3 cannot know, and serve the database. When n1
  returns, their leader cuts its log. n1 has kept the tail, so it sets its own rows aside for the
  operator, and is rebuilt.
seed: 1
lasts: 90s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 100ms, writes: 1}
  - {database: myapp/users, node: n1, at: 28600ms, until: 28800ms, every: 100ms, writes: 1}
  - {database: myapp/users, node: n2, at: 40s, until: 51s, every: 500ms, writes: 1}
faults:
  - {crash: machine, node: n2, at: 10s, back: 22s}
  - {backup: disk, node: n3, at: 18s}
  - {partition: both, node: n1, at: 29s, for: 20s}
  - {hold: both, node: n1, at: 48s, for: 3s}
  - {rollback: disk, node: n3, at: 30s, back: 5s}
expect:
  - {seen: writes may be missing, database: myapp/users, node: n3, times: 1}
  - {seen: writes kept aside, database: myapp/users, node: n1, times: 1}
  - {seen: copy complete, database: myapp/users, node: n1, times: 1}
  - {answered: all}
