title: Two wakes get the last slots in different orders
story: |
  Each node has one slot. Clients of n1 and n2 wake two databases at the same moment. One gets the
  slots of two nodes, and cannot hibernate until it has run on the third. The other one has the slot
  there, and no quorum. It yields, and wakes after the first has hibernated.
lasts: 20s
nodes: {count: 3, replication_factor: 3, max_databases: 1, hibernation_timeout: 10s, asleep: 2}
workload:
  - {database: old/d0, node: n1, at: 3s, writes: 1}
  - {database: old/d1, node: n2, at: 3s, writes: 1}
expect:
  - {answered: all}
final_clients: [nobody]
