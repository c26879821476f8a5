"""The small changes to a replica's state that every feature needs to make.

These files send no message to another node and import no feature, so any folder may use them.

- ``promises`` records which epoch this member has promised, and to which coordinator.
- ``gates`` opens and closes the path to the local rqlited, and knows when it is drained.
- ``bootstrap`` holds the permission to start a Raft group from a generation's origin.
- ``hibernation`` and ``membership`` drive the two charts of the same names.
- ``overload`` measures the node's lag, and derives timeouts and the number of starts from it.
- ``endings`` cancels the rounds that this node coordinates.
"""
