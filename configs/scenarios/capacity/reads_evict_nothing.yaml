title: Reads of hibernating databases evict none that is awake (R39)
story: |
  Each node has four slots, and six databases hibernate. A write wakes the first, which then stays
  idle. A read wakes the second in the background, and with that half of the slots are in use. The
  reads of the other four are answered from their sealed copies, and wake nothing. A write still
  wakes its database.
nodes:
  count: 3
  replication_factor: 3
  health_interval: 1s
  max_databases: 4
  hibernation_timeout: 30s
  wake_behind: 1s
workload:
  - {database: myapp/d0, at: 4s, writes: 1}
  - {database: myapp/d1, at: 7s, writes: 1}
  - {database: myapp/d2, at: 10s, writes: 1}
  - {database: myapp/d3, at: 13s, writes: 1}
  - {database: myapp/d4, at: 16s, writes: 1}
  - {database: myapp/d5, at: 19s, writes: 1}
  - {database: myapp/d0, at: 64s, writes: 1}
  - {database: myapp/d1, at: 66s, writes: 0, cold: true}
  - {database: myapp/d2, at: 69s, writes: 0, cold: true}
  - {database: myapp/d3, at: 72s, writes: 0, cold: true}
  - {database: myapp/d4, at: 75s, writes: 0, cold: true}
  - {database: myapp/d5, at: 78s, writes: 0, cold: true}
  - {database: myapp/d5, at: 82s, writes: 1}
expect:
  - {never: eviction requested, after: 60s, at: 85s}
  - {seen: woken behind a read, times: 1, at: 85s}
  - {cold: 5, within: 20ms}
  - {database: myapp/d0, state: active, at: 85s}
  - {database: myapp/d5, state: active, at: 85s}
  - answered: all
lasts: 85s
