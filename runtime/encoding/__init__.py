"""Converts values between the form that the code uses and the form in which they are written.

``durations`` parses ``1h30m``, ``node_names`` shows a peer id as a name, ``compression``
decompresses bytes within a limit, and ``protobuf`` has the wire format of rqlited's commands.
"""
