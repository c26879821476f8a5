title: The coordinator of a restore is cut off as it fences itself (H4, H5)
story: |
  Only n1 is fenced, so nothing is chosen, and the others serve on. When it is back they learn the
  fence, and the generation ends with the writes that they have committed meanwhile.
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 30s}
workload:
  - {database: shop/orders, at: 2s}
  - {database: shop/orders, node: n2, at: 4s, every: 200ms, until: 28s, writes: 0.7}
faults:
  - {restore: earlier, times: 5, database: shop/orders, node: n1, at: 10s}
  - {partition: both, node: n1, side: [n1], at: {event: fenced}, for: 10s}
expect:
  - {never: reconfigured, at: 20s}
  - {seen: reconfigured, after: 20s, at: 28s}
