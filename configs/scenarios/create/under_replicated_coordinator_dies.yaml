title: The coordinator of a creation dies, and the member without a replica returns
story: |
  n1 is down, so a database is created on n2 and n3, with n1 as a member that will join later. The
  coordinator n2 is killed as it publishes the record. When n1 returns it is the first member, but
  has no replica and cannot coordinate anything. The other two do not wait for it.
seed: 156
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s}
workload:
  - {database: myapp/users, node: n3, at: 12s, writes: 1}
  - {database: myapp/users, node: n3, at: 30s, writes: 1}
faults:
  - {crash: machine, node: n1, at: 5s, back: 8s}
  - {kill: node, node: n2, at: {event: database created}}
expect:
  - {seen: database created, node: n2, times: 1}
  - {seen: copy complete, node: n1}
  - {answered: all}
