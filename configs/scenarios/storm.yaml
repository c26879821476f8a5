title: Overload passes by itself (F129)
story: |
  For twenty seconds, clients ask for 3,000 databases at random, sixty times a second. Three
  machines with two cores each cannot follow. Some clients are served, and most are refused at once
  and told to come again. A minute after the last query everything sleeps, and the next query is
  answered within a second.
seed: 3
lasts: 95s
nodes: {count: 3, replication_factor: 3, cores: 2, hibernation_timeout: 20s, raft_ports: 7001-12000}
workload:
  - {database: storm/calm, at: 2s}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n1}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n2}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n3}
  - {database: storm/calm, at: 92s, node: n2}
expect:
  - {answered: 110}
  - {error: busy}
  - {max_wait: 12s}
  - {processes: 0, at: 90s}
  - {answered: all, database: storm/calm}
  - {slowest: 1s, database: storm/calm}
final_clients: [nobody]
