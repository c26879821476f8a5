title: Another member uploads when the first one dies before its upload
story: |
  n1 has the first rank. It uploads the creation, and dies as it begins to upload the sleep. The
  others get no notification. The next one uploads after its delay and notifies the third, so the
  sleep still costs only one request.
lasts: 45s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 2s, health_interval: 2s, bucket: true}
workload:
  - {database: myapp/users, at: 5s, until: 7s, every: 500ms, writes: 1}
faults:
  - {kill: node, node: n1, at: {event: Upload, nth: 2}, back: never}
expect:
  - {requests: 1, at: 15s}
  - {requests: 2, at: 26s}
  - {requests: 2}
