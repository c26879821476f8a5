title: A snapshot after the last write, then SIGTERM, leaves a sealed file
story: Only then is the WAL folded in for certain, and the applied index is the one that the snapshot told.
steps:
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [snapshot, folded]
  - [write 2, acknowledged]
  - [snapshot, folded]
  - [stop, stopped]
  - [sealed, "yes"]
  - [start restart, ready]
  - [read, "1 2"]
  - [snapshot, folded]
  - [stop, stopped]
  - [sealed, "yes"]
