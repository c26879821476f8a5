title: Both sides of a partition change a limit, and all nodes end with one value (R69)
story: |
  While n3 is cut off, an operator sets the rate of an application once on n1 and twice on n3. When
  the partition heals, the higher version wins on all nodes. Then n1 loses its disk, and gets the
  limit back while it syncs.
seed: 74
lasts: 70s
nodes: {count: 3, replication_factor: 3}
faults:
  - {partition: both, side: [n3], node: n3, at: 20s, for: 12s}
  - {limit: rate, times: 5, node: n3, at: 21s}
  - {limit: rate, times: 7, node: n3, at: 22s}
  - {limit: rate, times: 9, node: n1, at: 23s}
  - {wipe: disk, node: n1, at: 50s, back: 1s}
expect:
  - {seen: limits changed, node: n1, times: 3}
  - {seen: limits changed, node: n2, times: 2}
  - {seen: limits changed, node: n3, times: 2}
