title: No node is degraded when all disks are slow, or hang (P82)
story: |
  The machines share their storage. It is slow for a while, and later it hangs.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 60s, leader: n1}
workload:
  - {database: myapp/busy, node: n2, at: 3s, until: 65s, every: 2s, writes: 1}
  - {database: myapp/quiet, node: n2, at: 3s, writes: 1}
  - {database: myapp/quiet, node: n2, at: 30s, writes: 1}
faults:
  - {slow: disk, node: all, at: 10s, for: 25s, factor: 200}
  - {hang: disk, node: all, at: 50s, for: 5s}
expect:
  - {never: node degraded}
  - {never: election started, database: myapp/busy, after: 10s}
  - {answered: all}
