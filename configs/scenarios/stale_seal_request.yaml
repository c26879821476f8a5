title: A member is still busy with the question of an earlier sleep (F334, P31)
story: |
  All have voted for a sleep, and n2 is asked what its copy holds. It is cut off before it has the
  leader's last entry, so it looks again and again. The others give that sleep up. When n2 is back,
  it votes for the next one, and has the entry at last. It does not answer: nobody has asked in this
  epoch. Such an answer once made n1 commit, although it heard n3 and had no vote from it.
seed: 6
lasts: 40s
nodes: {count: 4, replication_factor: 3, health_interval: 2s, hibernation_timeout: 1s, replace_after: 2s}
workload:
  - {database: shop/orders, at: 4385ms, node: n2, queries: 3}
  - {database: shop/orders, at: 7679ms, node: n1}
faults:
  - {partition: both, at: {event: database idle, after: 19ms}, node: n2, for: 5886ms}
  - {partition: both, at: 10811ms, node: n3, for: 12s, source: n1}
expect:
  - {never: falling asleep, at: 16s}
  - {state: hibernating, database: shop/orders, at: 39s}
