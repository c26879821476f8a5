title: A database wakes while its sealed copy is being read (P34)
story: |
  Clients of three workers read a sealed copy, some for a third of a second, when a write wakes the
  database. Each worker interrupts its readers and acknowledges that, and only then does rqlited
  start. The running database serves the interrupted reads and those that arrive meanwhile. This
  happens at four different moments. No result is torn, or lacks a write.
seed: 812
lasts: 40s
nodes: {workers: 3, hibernation_timeout: 2s}
workload:
  - {database: myapp/users, at: 1s, until: 2s, every: 20ms, writes: 1}
  - {database: myapp/users, at: {event: sleep sealed, nth: 1, after: 500ms}, queries: 30, writes: 0, cold: true, takes: 350ms}
  - {database: myapp/users, at: {event: sleep sealed, nth: 1, after: 600ms}, writes: 1}
  - {database: myapp/users, at: {event: sleep sealed, nth: 1, after: 600ms}, queries: 30, writes: 0, cold: true}
  - {database: myapp/users, at: {event: wakeup request received, nth: 1, after: 1ms}, queries: 10, writes: 0, cold: true}
  - {database: myapp/users, at: {event: sleep sealed, nth: 2, after: 500ms}, queries: 30, writes: 0, cold: true, takes: 350ms}
  - {database: myapp/users, at: {event: sleep sealed, nth: 2, after: 501ms}, writes: 1}
  - {database: myapp/users, at: {event: sleep sealed, nth: 2, after: 501ms}, queries: 30, writes: 0, cold: true}
  - {database: myapp/users, at: {event: wakeup request received, nth: 2, after: 1ms}, queries: 10, writes: 0, cold: true}
  - {database: myapp/users, at: {event: sleep sealed, nth: 3, after: 500ms}, queries: 30, writes: 0, cold: true, takes: 350ms}
  - {database: myapp/users, at: {event: sleep sealed, nth: 3, after: 505ms}, writes: 1}
  - {database: myapp/users, at: {event: sleep sealed, nth: 3, after: 505ms}, queries: 30, writes: 0, cold: true}
  - {database: myapp/users, at: {event: wakeup request received, nth: 3, after: 1ms}, queries: 10, writes: 0, cold: true}
  - {database: myapp/users, at: {event: sleep sealed, nth: 4, after: 500ms}, queries: 30, writes: 0, cold: true, takes: 350ms}
  - {database: myapp/users, at: {event: sleep sealed, nth: 4, after: 849ms}, writes: 1}
  - {database: myapp/users, at: {event: sleep sealed, nth: 4, after: 849ms}, queries: 30, writes: 0, cold: true}
  - {database: myapp/users, at: {event: wakeup request received, nth: 4, after: 1ms}, queries: 10, writes: 0, cold: true}
expect:
  - {seen: start waits, times: 4}
  - {seen: woken, times: 4}
  - {between: wakeup request received, and: woken, within: 1s}
  - {answered: all}
  - {cold: 50}
