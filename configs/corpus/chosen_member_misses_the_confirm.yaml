title: A chosen member hears of its birth by an answer alone (F7, F28)
story: |
  Found by the seed 3010710 of the profile cluster, shrunk from 7 faults and 5 clients. A node is
  cut off when the confirm goes out that chose it, and its coordinator ends the round when somebody
  asks for the name anew. The next attempt makes the node the coordinator, and the founder answers
  that the name lives. It noted the record and did not take part: nobody told it again, and the
  birth could neither be finished nor given up.
seed: 3
lasts: 21s
nodes: {count: 4, replication_factor: 2, workers: 2, hibernation_timeout: 1s}
workload:
  - {database: a_b/c, at: 11s, node: n3, until: 16150ms, every: 50ms}
  - {database: shop/users, at: 11s, node: n4}
faults:
  - {partition: in, at: {event: ReservePorts, nth: 2, after: 5ms}, node: n4, for: 8s, side: [n3, n2]}
