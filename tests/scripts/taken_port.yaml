title: A taken port ends a start, and hurts nothing
story: A foreign process has the HTTP port, then the Raft port. Each start says so; once the port is free, all is there.
steps:
  - [take http, ""]
  - [start bootstrap, port_taken]
  - [free http, ""]
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [stop, stopped]
  - [take http, ""]
  - [start restart, port_taken]
  - [free http, ""]
  - [take raft, ""]
  - [start restart, port_taken]
  - [free raft, ""]
  - [start restart, ready]
  - [read, "1"]
  - [stop, stopped]
