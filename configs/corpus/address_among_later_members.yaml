title: A new address needs a majority of the current members (P6)
story: |
  A database shrinks to one replica, and grows again on other nodes. The simulator's check wrongly
  counted the majority among the original members.
seed: 83000059
lasts: 70s
nodes: {count: 5, replication_factor: 3, health_interval: 3s, hibernation_timeout: 1s, stop_timeout: 1s}
workload:
  - {database: shop/d0, at: 18098ms, node: n3, until: 70s, every: 2s, writes: 0.6}
  - {database: shop/d0, at: 46910ms, node: n4, until: 70s, every: 9s, writes: 0.6}
  - {database: shop/d1, at: 41748ms, node: n4, until: 70s, every: 2s, writes: 0.6}
  - {database: shop/d1, at: 33555ms, node: n3, until: 70s, every: 2s, writes: 0.6}
faults:
  - {duplicate: node, at: 23333ms, node: n2}
  - {create: key, at: 17335ms, node: n5, key: k0}
  - {revoke: key, at: 17340ms, node: n2, key: k0}
  - {create: key, at: 42195ms, node: n3, key: k1}
  - {revoke: key, at: 42200ms, node: n4, key: k1}
  - {create: key, at: 37310ms, node: n5, key: k2}
  - {revoke: key, at: 38110ms, node: n5, key: k2}
  - {resize: database, at: 44487ms, node: n3, database: shop/d0, replicas: 3}
  - {resize: database, at: 18904ms, node: n2, database: shop/d0, replicas: 1}
  - {drop: database, at: 40290ms, node: n5, database: shop/d1}
  - {pause: node, at: 42790ms, node: n5, for: 300ms, back: 300ms}
