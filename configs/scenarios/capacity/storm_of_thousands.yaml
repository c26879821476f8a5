title: Three thousand databases, and all nodes are killed in the storm
story: |
  Three machines with two cores each have replicas of 3,000 hibernating databases. Twice, clients
  query them at random, sixty times a second, which overloads the machines. In the middle of the
  second storm all nodes are killed. After each storm everything hibernates, and the next query
  takes less than a second.
seed: 101
lasts: 240s
nodes:
  {count: 3, replication_factor: 3, cores: 2, hibernation_timeout: 20s, asleep: 3000}
workload:
  - {database: old/d, among: 3000, at: 10s, until: 50s, every: 50ms, node: n1}
  - {database: old/d, among: 3000, at: 10s, until: 50s, every: 50ms, node: n2}
  - {database: old/d, among: 3000, at: 10s, until: 50s, every: 50ms, node: n3}
  - {database: old/calm, at: 112s, node: n2}
  - {database: old/d, among: 3000, at: 120s, until: 160s, every: 50ms, node: n1}
  - {database: old/d, among: 3000, at: 120s, until: 160s, every: 50ms, node: n2}
  - {database: old/d, among: 3000, at: 120s, until: 160s, every: 50ms, node: n3}
  - {database: old/calm, at: 232s, node: n3}
faults:
  - {kill: node, node: all, at: 140s}
expect:
  - {answered: 400}
  - {error: busy}
  - {max_wait: 25s}  # The first queries are a burst: up to 22s for admission, and then the start.
  - {processes: 0, at: 110s}
  - {processes: 0, at: 230s}
  - {answered: all, database: old/calm}
  - {slowest: 1s, database: old/calm}
final_clients: [nobody]
