title: A node keeps no slot free at the cost of databases that are in regular use
story: |
  Each node has twenty slots, and clients of n1 use twenty databases every few seconds. The other
  nodes see little of that use, and request evictions to keep a slot free. n1 rejects them all, so
  nothing hibernates. A write to a further database does not wait for those requests, and gets its
  slot by an eviction of its own.
lasts: 45s
nodes: {count: 3, replication_factor: 3, max_databases: 20, hibernation_timeout: 1m, asleep: 30, leader: n1}
workload:
  - {database: old/d, among: 20, node: n1, at: 3s, until: 42s, every: 50ms, writes: 0}
  - {database: old/d25, node: n2, at: 30s, writes: 1}
expect:
  - {answered: all}
  - {seen: eviction requested, at: 30s}
  - {never: sleep committed, at: 30s}
  - {slowest: 5s, database: old/d25}
final_clients: [nobody]
