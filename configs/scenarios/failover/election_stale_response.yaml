title: A response of an earlier pre-vote does not count
story: |
  Every rqlited restarts, and the responses to the pre-vote of n1 are delayed. Another member is
  elected. Seconds later, the rqlited of n1 restarts again and n1 retries. Just then the old
  responses arrive, which name no leader. n1 does not campaign.
seed: 1
lasts: 30s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 0, leader: n1}
workload:
  - {database: shop/orders, node: n2, at: 2s, writes: 1.0}
faults:
  - {kill: rqlited, node: all, at: 15s}
  - {hold: in, node: n1, at: 15s, for: 12800ms}
  - {kill: rqlited, node: n1, at: 27s}
expect:
  - {seen: instance started, node: n1, after: 27s}
  - {never: election started, after: 20s}
