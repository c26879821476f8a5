title: A paused member finds an expired deadline and an old commit at once (P7)
story: |
  n2 votes for a sleep and is paused for 15 seconds just before the commit arrives. When it resumes,
  the expired deadline takes precedence over the unread message, so n2 does not stop.
seed: 4
lasts: 60s
nodes: {count: 3, replication_factor: 3, health_interval: 1s, hibernation_timeout: 4s}
workload:
  - {database: myapp/users, node: n1, at: 4s, until: 5s, every: 50ms, writes: 1}
faults:
  - {pause: node, node: n2, at: {event: Probed, nth: 7}, for: 15s}
expect:
  - {seen: sleep vetoed, node: n2}
  - {never: sleep committed, node: n2, at: 27s}
