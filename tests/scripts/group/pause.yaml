title: A paused leader resumes in the same term, and no election happens by itself
story: |
  The leader is silent for longer than rqlite's default timers would allow: first because it is
  stopped, and then because it has exited. Its followers go on naming it.
steps:
  - [start a bootstrap, up]
  - [call a, ""]
  - [leader, a]
  - [start b join, up]
  - [start c join, up]
  - [write 1, acknowledged]
  - [pause a, ""]
  - [wait 3, ""]
  - [leader soon, a]
  - [resume a, ""]
  - [write 2, acknowledged]
  - [terms, "0"]
  - [stop a, stopped]
  - [wait 3, ""]
  - [leader soon, a]
  - [call b, ""]
  - [leader, b]
  - [write 3, acknowledged]
  - [terms, "1"]
  - [read, "1 2 3"]
