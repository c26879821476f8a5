"""``make run``: three nodes, and a timed walk through the lifecycle of one database."""
