title: Start, write, read, stop, restart
story: Whatever was acknowledged is there after a clean stop, and the next writes come after it.
steps:
  - [start bootstrap, ready]
  - [read, ""]
  - [write 1, acknowledged]
  - [write 2, acknowledged]
  - [read, "1 2"]
  - [stop, stopped]
  - [read, refused]
  - [write 3, refused]
  - [start restart, ready]
  - [read, "1 2"]
  - [write 4, acknowledged]
  - [read, "1 2 4"]
  - [stop, stopped]
