title: The cluster recovers from overload by itself
story: |
  For twenty seconds, clients query 3,000 databases at random, sixty times a second. Three machines
  with two cores each cannot keep up. Some queries succeed, and most are rejected at once with
  advice to retry. A minute after the last query everything hibernates, and the next query takes
  less than a second.
seed: 3
lasts: 95s
nodes: {count: 3, replication_factor: 3, cores: 2, hibernation_timeout: 20s}
workload:
  - {database: storm/calm, at: 2s}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n1}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n2}
  - {database: storm/d, among: 3000, at: 10s, until: 30s, every: 50ms, node: n3}
  - {database: storm/calm, at: 92s, node: n2}
expect:
  - {answered: 110}
  - {error: busy}
  - {max_wait: 25s}  # The first queries are a burst: up to 22s for admission, and then the start.
  - {processes: 0, at: 90s}
  - {answered: all, database: storm/calm}
  - {slowest: 1s, database: storm/calm}
final_clients: [nobody]
