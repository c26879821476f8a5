title: A new cluster continues from the bucket after all nodes of the old one are lost
story: |
  n1, n3 and n5 are the old cluster. The other one creates the database as evicted, from the newest
  position in the bucket. That has every acknowledged write, and the first client fetches it.
lasts: 40s
nodes: {count: 6, founders: 2, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
  - {database: myapp/users, node: n2, at: 25s, until: 27s, every: 300ms, strong: true}
faults:
  - {wipe: disk, node: n1, at: 15s, back: never}
  - {wipe: disk, node: n3, at: 15s, back: never}
  - {wipe: disk, node: n5, at: 15s, back: never}
  - {fork: bucket, database: myapp/users, into: myapp/users, node: n2, at: 20s, for: 0}
expect:
  - {files: 0, database: myapp/users, at: 24s}
  - {answered: all}
final_clients: [n2]
