title: A node whose disk hangs loses all its leaders within seconds (P82)
story: |
  n1 leads a busy and a quiet database, and coordinates creations. Its rqlited still confirm that
  they lead, and its engine waits for a commit. Its reports make the others take over, also where no
  client waits.
seed: 1
lasts: 70s
nodes: {count: 3, replication_factor: 3, health_interval: 10s, hibernation_timeout: 60s, leader: n1}
workload:
  - {database: myapp/busy, node: n2, at: 3s, until: 65s, every: 500ms, writes: 1}
  - {database: myapp/quiet, node: n2, at: 3s, writes: 1}
  - {database: myapp/quiet, node: n2, at: 30s, writes: 1}
  - {database: myapp/new, node: n2, at: 25s, writes: 1}
faults:
  - {hang: disk, node: n1, at: 10s, for: 30s}
expect:
  - {seen: election started, database: myapp/quiet, after: 10s, at: 16s}
  - {answered: all, database: myapp/busy, after: 16s, within: 500ms}
  - {answered: all, database: myapp/quiet, after: 16s, within: 500ms}
  - {answered: all, database: myapp/new, within: 4s}
  - {seen: node degraded, node: n2, times: 1}
  - {seen: node recovered, node: n2, after: 40s, at: 55s, times: 1}
