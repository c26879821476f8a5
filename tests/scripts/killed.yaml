title: SIGKILL loses nothing that was acknowledged
story: Acknowledged means synced to the log; a restart replays it, whether or not there was ever a snapshot.
steps:
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [write 2, acknowledged]
  - [kill, killed]
  - [read, refused]
  - [start restart, ready]
  - [read, "1 2"]
  - [snapshot, folded]
  - [write 3, acknowledged]
  - [kill, killed]
  - [start restart, ready]
  - [read, "1 2 3"]
  - [kill, killed]
