title: A node without a replica waits for a slot on the members
story: |
  Three nodes have one slot each, and clients keep one database busy on all of them. A fourth node
  joins, and its client writes to another database of those three. That takes longer than a wake may
  take, but the write waits, and succeeds when the first database is no longer used.
lasts: 35s
nodes: {count: 4, late: [n4], replication_factor: 3, max_databases: 1, health_interval: 1s, hibernation_timeout: 10s}
workload:
  - {database: myapp/orders, node: n1, at: 2s, writes: 1}
  - {database: myapp/busy, node: n1, at: 4s, until: 24s, every: 300ms, writes: 1}
  - {database: myapp/busy, node: n2, at: 6s, until: 24s, every: 300ms, writes: 1}
  - {database: myapp/busy, node: n3, at: 6s, until: 24s, every: 300ms, writes: 1}
  - {database: myapp/orders, node: n4, at: 12s, writes: 1}
faults:
  - {start: node, node: n4, at: 7s}
expect:
  - {answered: all}
final_clients: [nobody]
