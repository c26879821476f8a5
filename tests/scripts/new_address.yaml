title: A lone voter at a new advertised address keeps its data
story: The node id stays the same. A lone voter connects to nobody, so the address in its configuration does not matter.
steps:
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [stop, stopped]
  - [move, ""]
  - [start restart, ready]
  - [read, "1"]
  - [write 2, acknowledged]
  - [kill, killed]
  - [start restart, ready]
  - [read, "1 2"]
  - [stop, stopped]
