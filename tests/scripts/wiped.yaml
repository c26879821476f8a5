title: A wiped directory never starts by itself (P54)
story: |
  It would bootstrap an empty database that acknowledges writes. Neither without its directory, nor
  without its Raft state, nor without its marker, nor as another member. Bootstrapped anew it is a new,
  empty database.
steps:
  - [start restart, data_missing]
  - [start bootstrap, ready]
  - [write 1, acknowledged]
  - [stop, stopped]
  - [start restart as other, data_missing]
  - [lose marker, ""]
  - [start restart, data_missing]
  - [start bootstrap, ready]
  - [read, ""]
  - [write 2, acknowledged]
  - [kill, killed]
  - [lose raft, ""]
  - [start restart, data_missing]
  - [lose directory, ""]
  - [start restart, data_missing]
  - [start bootstrap, ready]
  - [read, ""]
  - [stop, stopped]
