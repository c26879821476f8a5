title: A full node evicts an idle database to wake another
story: |
  Each of three nodes may have two databases awake. Clients use five, one after another. No query is
  rejected: the database that has been idle longest hibernates early. One that is in use on another
  node stays awake.
seed: 71
lasts: 30s
nodes: {count: 3, replication_factor: 3, max_databases: 2, hibernation_timeout: 1m}
workload:
  - {database: myapp/busy, at: 1s, until: 25s, every: 200ms, node: n2}
  - {database: myapp/one, at: 4s, node: n1}
  - {database: myapp/two, at: 8s, node: n2}
  - {database: myapp/three, at: 12s, node: n3}
  - {database: myapp/one, at: 16s, node: n1}
  - {database: myapp/two, at: 20s, node: n2}
expect:
  - {answered: all, database: myapp/one}
  - {answered: all, database: myapp/two}
  - {answered: all, database: myapp/three}
  - {answered: all, database: myapp/busy}
  - {seen: eviction requested, database: myapp/one}
  - {processes: 6, at: 24s}
