title: Unhealthy nodes get no new database (P78)
story: |
  Of seven nodes, n1 cannot start rqlited, n2 is short of disk, and n3 is behind a firewall. All
  three are empty, so they would be the first choice. Their clients create databases all the same,
  which the other four host.
seed: 1
lasts: 25s
nodes: {count: 7, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1m}
workload:
  - {database: myapp/a, node: n1, at: 12s, writes: 1}
  - {database: myapp/b, node: n2, at: 13s, writes: 1}
  - {database: myapp/c, node: n3, at: 14s, writes: 1}
faults:
  - {remove: binary, node: n1, at: 4s, for: 1m}
  - {fill: reserve, node: n2, at: 4s, for: 1m}
  - {firewall: in, node: n3, at: 4s, for: 1m}
expect:
  - {answered: all}
  - {never: rqlited failed}
  - {processes: 0, node: n3, at: 20s}
  - {processes: 9, at: 20s}
