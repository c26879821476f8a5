"""The small changes to a replica's state that every feature needs to make.

These files send no message to another node and import no feature, so any folder may use them.

- ``promises`` records which epoch this member has promised, and to which coordinator.
- ``gates`` opens and closes the gate that admits queries to a replica, and knows when its last
  query has ended.
- ``bootstrap`` holds the permission to start a Raft group from a generation's origin.
- ``hibernation`` and ``membership`` send events to the two state machines of the same names.
- ``overload`` measures the node's lag, and derives timeouts and the number of starts from it.
- ``endings`` cancels the operations that this node coordinates.
"""
