"""``make run``: three nodes, and a timed walk through the lifecycle of one database.

``__main__`` starts the nodes, and ``walk`` has the steps.
"""
