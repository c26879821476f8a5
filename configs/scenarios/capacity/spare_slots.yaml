title: A write on a full node does not wait for another database's hibernation
story: |
  Each node has twenty slots and many more replicas. Every 1.5 s a write goes to some database, so
  the nodes are soon full. They then hibernate idle databases in advance, so that each has a slot
  free when the next write comes. That write waits only for its own wake.
lasts: 50s
nodes: {count: 3, replication_factor: 3, max_databases: 20, hibernation_timeout: 1m, asleep: 200}
workload:
  - {database: old/d, among: 200, node: n1, at: 3s, until: 48s, every: 1500ms, writes: 1}
expect:
  - {answered: all}
  - {seen: eviction requested}
  - {processes: 57, at: 40s}
  - {processes: 57, at: 49s}
  - {slowest: 300ms}
final_clients: [nobody]
