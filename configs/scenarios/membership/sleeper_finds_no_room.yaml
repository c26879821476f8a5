title: The nodes that could take a hibernating replica have full disks (P69)
story: |
  n1 is decommissioned. The disks of n4 and n5 fill while they fetch the data, so nothing changes,
  and n1 keeps its replica. After a backoff n5 has room, and takes it.
lasts: 50s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 2s}
workload:
  - {database: shop/orders, node: n1, at: 3s, writes: 1}
faults:
  - {fill: disk, node: n4, at: {event: Fetch}, for: 35s}
  - {fill: disk, node: n5, at: {event: Fetch}, for: 6s}
  - {decommission: node, node: n1, source: n1, at: 12s}
expect:
  - {seen: repair begun, at: 20s, times: 2}
  - {never: fenced, at: 20s}
  - {seen: generation begun, node: n5, at: 40s}
  - {never: woken, at: 50s}
