title: Requests are counted, probes are not, and a restart counts from zero
story: What clients ask shows in the counter, reads and writes alike; what the node itself asks does not.
steps:
  - [start bootstrap, ready]
  - [count, "0"]
  - [write 1, acknowledged]
  - [count, "1"]
  - [count strong, "1"]
  - [read, "1"]
  - [read, "1"]
  - [count, "3"]
  - [snapshot, folded]
  - [count, "3"]
  - [stop, stopped]
  - [count, not running]
  - [start restart, ready]
  - [count, "0"]
  - [kill, killed]
