title: More load never means less work done
story: |
  Three nodes share one core. In a minute they can serve about 30 writes to hibernating databases,
  beside 120 reads of ten busy ones. They get twice that load for a minute, and then four times. In
  both minutes they should serve 24 of the writes, which is 0.8 of their capacity, and 95 % of the
  reads. Every wake that has begun should finish. Then the load falls to half the capacity, and
  after 20 s no query should fail. In the overload a wake takes 5 s on this core, so with its wait
  in the queue a write gets 15 s.
seed: 2
lasts: 250s
nodes:
  count: 3
  replication_factor: 3
  cores: 1
  shared_cores: true
  full_costs: true
  asleep: 1000
  hibernation_timeout: 60s
workload:
  # The busy databases are created.
  - {database: old/busy, among: 10, at: 5s, until: 59s, every: 1s}
  # Twice the capacity.
  - {database: old/busy, among: 10, writes: 0, at: 60s, until: 119.9s, every: 250ms}
  - {database: old/d, among: 1000, writes: 1, at: 60s, until: 119.9s, every: 3s, node: n1}
  - {database: old/d, among: 1000, writes: 1, at: 61s, until: 119.9s, every: 3s, node: n2}
  - {database: old/d, among: 1000, writes: 1, at: 62s, until: 119.9s, every: 3s, node: n3}
  # Four times the capacity.
  - {database: old/busy, among: 10, writes: 0, at: 120s, until: 179.9s, every: 125ms}
  - {database: old/d, among: 1000, writes: 1, at: 120s, until: 179.9s, every: 1.5s, node: n1}
  - {database: old/d, among: 1000, writes: 1, at: 120.5s, until: 179.9s, every: 1.5s, node: n2}
  - {database: old/d, among: 1000, writes: 1, at: 121s, until: 179.9s, every: 1.5s, node: n3}
  # Half the capacity.
  - {database: old/busy, among: 10, writes: 0, at: 180s, until: 239.9s, every: 1s}
  - {database: old/d, among: 1000, writes: 1, at: 180s, until: 239.9s, every: 12s, node: n1}
  - {database: old/d, among: 1000, writes: 1, at: 184s, until: 239.9s, every: 12s, node: n2}
  - {database: old/d, among: 1000, writes: 1, at: 188s, until: 239.9s, every: 12s, node: n3}
expect:
  - {answered: 228, database: old/busy, among: 10, after: 60s, at: 119.9s, within: 8s}
  - {answered: 24, database: old/d, among: 1000, after: 60s, at: 119.9s, within: 15s}
  - {seen: woken, after: 70s, at: 120s}
  - {answered: 456, database: old/busy, among: 10, after: 120s, at: 179.9s, within: 8s}
  - {answered: 24, database: old/d, among: 1000, after: 120s, at: 179.9s, within: 15s}
  - {seen: woken, after: 130s, at: 180s}
  - {never: wake failed}
  - {answered: all, after: 200s, within: 8s}
final_clients: [nobody]
