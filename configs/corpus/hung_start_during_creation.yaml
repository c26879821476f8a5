title: A start hangs in a birth that goes on after a restart of its node (F46)
story: |
  Found by the seed 8002933 of the profile cluster, shrunk. A birth has a deadline with its
  coordinator, a wake has one of its own. This one had lost its coordinator, and may have been told
  of, so that it could not be dropped: nobody ended the start that hung.
seed: 8002933
lasts: 35500ms
nodes: {count: 2}
workload:
  - {database: shop/orders, at: 11s, node: n2}
faults:
  - {kill: node, at: 11158ms, node: n1, database: shop/orders, back: 20s}
  - {hang: start, at: 31162ms, node: n1, database: shop/orders}
