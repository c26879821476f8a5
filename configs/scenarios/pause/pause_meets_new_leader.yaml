title: The followers elect another leader while they are about to pause (P80)
story: |
  Their old leader repeats its request for the pause. They must go on following the new leader, or
  they would later help to depose it.
seed: 5506740
lasts: 16500ms
nodes: {count: 5, replication_factor: 5, health_interval: 3s, skew: 600s, drift: 200, workers: 2, hibernation_timeout: 0}
workload:
  - {database: shop/orders, at: 2s, node: n1}
  - {database: shop/orders, at: 4100ms, node: n4, until: 22s, every: 2100ms, writes: 1.0}
  - {database: shop/orders, at: 15852ms, node: n3, takes: 300ms}
  - {database: shop/orders, at: 6378ms, node: n3, until: 9628ms, every: 130ms, writes: 0.0, strong: true}
  - {database: shop/orders, at: 7007ms, node: n5, until: 17007ms, every: 400ms, writes: 0.0, strong: true}
expect:
  - {seen: resumed, node: n3, after: 9s}
