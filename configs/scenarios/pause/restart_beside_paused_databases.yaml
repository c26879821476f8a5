title: A restarted node does not resume all paused databases at once (R68)
story: |
  Twelve databases are paused under n1 when n3 restarts. It requests their status, and so gets the
  requests to pause. It rejects none of them before it has started that database's replica.
seed: 1
lasts: 40s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 300s, leader: n1}
workload:
  - {database: myapp/d, among: 12, node: n1, at: 3s, until: 10s, every: 100ms, writes: 1}
faults:
  - {stop: node, node: n3, at: 20s, back: 2s}
expect:
  - {seen: started after the others, after: 22s, at: 23s}
  - {never: resumed, after: 20s, at: 22500ms}
  - {seen: woken, node: n3, after: 22s, at: 30s}
