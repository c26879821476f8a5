title: A member without a copy wakes alone (F349)
story: |
  n2 has lost its copy, and the database falls asleep before n2 has a new one. n2 has it woken for the
  repair, but that intent is lost. Nobody answers n2, so it goes back to sleep at its deadline. Later
  it tries again, and gets its copy without the help of any client.
seed: 3
lasts: 200s
nodes: {count: 3, replication_factor: 3, hibernation_timeout: 3s, health_interval: 1s, replace_after: 30s}
workload:
  - {database: myapp/users, node: n1, at: 1s, writes: 1.0}
  - {database: myapp/users, node: n3, at: 8s, writes: 1.0}
faults:
  - {wipe: databases, node: n2, at: 6s, back: 1s}
  - {partition: out, node: n2, at: 8100ms, for: 15s}
  - {partition: out, node: n2, at: {event: woken for a repair}, for: 200ms}
expect:
  - {seen: copy complete, node: n2}
  - {state: hibernating, database: myapp/users}
