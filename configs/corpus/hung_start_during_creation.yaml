title: A start hangs in a creation that resumes after its node's restart
story: |
  Shrunk from seed 8002933 of the profile cluster. The deadline of a creation is kept by its
  coordinator. This one had lost its coordinator, and could not be aborted because it may have been
  acknowledged. So nothing killed the start that hung.
seed: 8002933
lasts: 35500ms
nodes: {count: 2}
workload:
  - {database: shop/orders, at: 11s, node: n2}
faults:
  - {kill: node, at: 11158ms, node: n1, database: shop/orders, back: 20s}
