"""Converts values between the form that the code uses and the form in which they are written.

``durations`` parses ``1h30m``, ``node_names`` shows a peer id as a name, and ``compression``
decompresses bytes within a limit.
"""
