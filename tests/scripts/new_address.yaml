title: A lone voter on a new Raft port keeps its data
story: The port is another, the node id is the same; a peers.json of this start says so.
steps:
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [stop, stopped]
  - [take raft, ""]
  - [move raft, ""]
  - [start restart with peers, ready]
  - [read, "1"]
  - [write 2, acknowledged]
  - [kill, killed]
  - [start restart, ready]
  - [read, "1 2"]
  - [stop, stopped]
