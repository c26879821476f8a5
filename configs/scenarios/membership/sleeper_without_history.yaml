title: No member has the history of a hibernating database that needs a repair
story: |
  The members have Raft directories and no histories. n3 is retired. Nobody can give n4 the data, so
  the database is not fenced. It is woken, and n4 joins.
lasts: 40s
nodes: {count: 4, asleep: 1, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
faults:
  - {crash: machine, node: n3, at: 12s, back: never}
  - {retire: node, node: n1, source: n3, at: 18s}
expect:
  - {never: fenced}
  - {seen: woken for a repair, times: 1}
  - {seen: copy complete, node: n4, at: 40s}
