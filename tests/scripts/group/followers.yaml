title: A node learns the states of the followers from their Raft ports
story: |
  The leader is paused during the checks, so that it changes nothing. It has to run to report its
  own term, and would then find a later one by itself. So the node of b makes the last check.
steps:
  - [start a bootstrap, up]
  - [call a, ""]
  - [leader, a]
  - [start b join, up]
  - [start c join, up]
  - [write 1, acknowledged]
  - [stop c, stopped]
  - [write 2, acknowledged]
  - [pause a, ""]
  - [check a b, current]
  - [check a c, unreachable]
  - [start c restart, up]
  - [check a c, behind]
  - [pause b, ""]
  - [check a b, unreachable]
  - [resume b, ""]
  - [raise c, ""]
  - [check b c, later term]
