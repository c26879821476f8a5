title: A member starts by itself, and has never become a voter
story: |
  n3 is cut off just before it joins. It reaches no peer, so it starts by itself, each time with
  twice the timeout. When the partition heals, it does not wait for such a start to time out.
seed: 305
lasts: 200s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 5s, replace_after: 3600s}
workload:
  - {database: myapp/users, node: n2, at: 4s, until: 60s, every: 500ms, writes: 0.8}
  - {database: myapp/users, node: n2, at: 60s, until: 200s, every: 4s, writes: 0.8}
faults:
  - {wipe: disk, node: n3, at: 9s, back: 1s}
  - {partition: both, node: n3, at: {event: "copy begun", after: 4ms}, for: 160s}
expect:
  - {seen: copy resumed, node: n3}
  - {seen: copy complete, node: n3, at: 195s}
