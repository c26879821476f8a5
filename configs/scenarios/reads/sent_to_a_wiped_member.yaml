title: A query is forwarded to a member that has lost its replica
story: |
  The member n3 has lost its disk, and the new one has no room for a replica yet. n5, which is no
  member, forwards a query to n3. n3 rejects it instead of forwarding it again, and n5 tries the
  next member.
seed: 5
lasts: 40s
nodes: {count: 5, replication_factor: 3, health_interval: 1s, hibernation_timeout: 1m}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
  - {database: myapp/users, node: n5, at: 30s, until: 32s, every: 50ms, writes: 0.5}
  - {database: myapp/users, node: n4, at: 30s, until: 32s, every: 50ms, writes: 0.5}
faults:
  - {wipe: disk, node: n3, at: 20s, back: 1s}
  - {fail: start, node: n3, at: 20s, times: 50, cause: disk}
expect:
  - {state: waking, database: myapp/users, node: n3, at: 29s}
  - {answered: all}
