"""Converts values between the form that the code uses and the form in which they are written.

``node_names`` gives each peer id a name, ``compression`` decompresses bytes within a limit, and
``protobuf`` has the wire format of rqlited's commands.
"""
